"""A file that another mount has reached by its handle is no longer private to the mount that created it."""

import asyncio
from types import SimpleNamespace

import pytest

from dfslib.namenode.operations.service import Service
from dfslib.vfs.writeback import exclusive_leases, operation_queue
from dfslib.wire import session as wire
from tests.deadline import DEADLINE_S, until
from tests.unit.vfs.test_operation_queue import session_of
from tests.unit.vfs.test_read_leases import PROGRAM, with_mounts
from tests.unit.vfs.test_writeback import make, own_directory


@pytest.fixture(autouse=True)
def _never_idle(monkeypatch):
    monkeypatch.setattr(exclusive_leases, "_IDLE_S", DEADLINE_S)


def test_right_after_the_commit_of_its_creation(monkeypatch):
    async def run(namenode, one, other):
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        ino = await make(one, directory, b"f", b"text")
        committed, may_answer, apply = asyncio.Event(), asyncio.Event(), Service.run

        async def answer_late(*arguments):
            outcome = await apply(*arguments)
            committed.set()
            await may_answer.wait()
            return outcome

        monkeypatch.setattr(Service, "run", answer_late)
        # The event loop has not heard of the commit yet.
        monkeypatch.setattr(namenode.sessions, "_loop", SimpleNamespace(call_soon_threadsafe=lambda _: None))
        flushing = asyncio.create_task(one._writeback.until_flushed())
        await committed.wait()
        requests = namenode.routes._requests
        resolving = asyncio.create_task(requests.change(session_of(namenode, "m1"), 0, wire.Resolve(ino)))
        await until(lambda: resolving.done() or namenode.sessions.leases.recalls)
        may_answer.set()
        await asyncio.gather(flushing, resolving)
        assert not one._writeback._keys.is_private(ino)

    with_mounts(2, run, completes=True)


def test_after_its_creator_has_released_its_lease_on_it():
    async def run(namenode, one, other):
        ino = await make(one, await own_directory(one), b"f", b"text")
        await one.setxattr(PROGRAM, ino, b"user.a", b"1", 0)  # drops its attributes from all caches
        await until(lambda: not one._files.is_open(ino))
        one.forget(ino)
        await one._forgets.flush()
        await other.resolve(ino)
        assert not one._writeback._keys.is_private(ino)

    with_mounts(2, run, completes=True)
