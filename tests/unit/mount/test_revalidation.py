"""After a reconnect, stale dentries are dropped, correct ones are kept, and no change follows a stale path."""

from __future__ import annotations

import pytest

from dfslib.errors import Stale
from dfslib.model import ROOT
from dfslib.vfs.filesystem import Caller
from dfslib.wire.session import Acquire
from tests.deadline import DEADLINE_S, until
from tests.unit.vfs.test_kernel_cache import Kernel
from tests.unit.vfs.test_read_leases import PROGRAM, with_two_mounts

OTHER_THREAD = Caller(0, 0, 8)
WORK, KEPT = (ROOT, b"work"), (ROOT, b"kept")


async def replace_work_during_an_outage(namenode, one, other):
    """Return the inodes that `one` has cached for the replaced directory and for an unchanged one."""
    for name in WORK, KEPT:
        await other.mkdir(PROGRAM, *name, 0o755)
    old, kept = [(await one.lookup(PROGRAM, *name)).ino for name in (WORK, KEPT)]
    await other.mkdir(PROGRAM, old, b"child", 0o755)
    await namenode.cut(0)
    await other.rename(PROGRAM, *WORK, ROOT, b"archive", 0)
    await other.mkdir(PROGRAM, *WORK, 0o755)
    namenode.doors[0].is_open = True
    return old, kept


@pytest.mark.slow
def test_an_old_kernel_drops_only_the_names_that_changed_and_gets_later_invalidations():
    async def test(namenode, one, other):
        one.attach(kernel := Kernel(can_expire=False))
        await replace_work_during_an_outage(namenode, one, other)
        await until(lambda: kernel.dropped)
        await one.getattr(PROGRAM, ROOT, None)
        assert kernel.dropped == {WORK}
        await other.rmdir(PROGRAM, *KEPT)
        await until(lambda: KEPT in kernel.dropped)

    with_two_mounts(test)


@pytest.mark.slow
@pytest.mark.parametrize("can_expire", [False, True])
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_change_by_a_stale_path_is_refused_once(can_expire, is_overtaken):
    async def test(namenode, one, other):
        one.attach(kernel := Kernel(can_expire))
        old, kept = await replace_work_during_an_outage(namenode, one, other)
        if is_overtaken:  # another thread refreshes both dentries after the caller has passed the stale one
            await one.lookup(OTHER_THREAD, *WORK)
            await one.lookup(OTHER_THREAD, ROOT, b"archive")
        with pytest.raises(Stale):
            await one.rmdir(PROGRAM, old, b"child")
        assert await other.lookup(PROGRAM, old, b"child")
        await one.mkdir(OTHER_THREAD, kept, b"new", 0o755)
        await one.lookup(PROGRAM, old, b"child")  # the retry of a program whose working directory it is
        await one.rmdir(PROGRAM, old, b"child")
        assert KEPT not in kernel.dropped

    with_two_mounts(test)


@pytest.mark.slow
@pytest.mark.parametrize("can_expire", [False, True])
def test_a_recall_is_answered_without_a_timeout_on_any_kernel(monkeypatch, can_expire):
    monkeypatch.setattr("dfslib.namenode.sessions.leases._DROP_S", 10 * DEADLINE_S)

    async def test(namenode, one, other):
        one.attach(kernel := Kernel(can_expire))
        directory = (await one.mkdir(PROGRAM, *WORK, 0o755)).ino
        await one.mkdir(PROGRAM, directory, b"child", 0o755)
        answer = await other._session.call(Acquire(directory))
        assert (answer.attr is not None) == can_expire
        assert not kernel.dropped
        if not can_expire:
            await other.rmdir(PROGRAM, directory, b"child")
            await until(lambda: (directory, b"child") in kernel.dropped)

    with_two_mounts(test)
