"""A write beyond a mount's reserve is the one that fails, and takes nothing with it."""

from __future__ import annotations

import os

import pytest

from dfslib.errors import NoSpace
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.deferral import Admission
from dfslib.namenode.sessions.reading import Reading
from dfslib.wire import session as wire
from tests.deadline import until
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, with_mounts


async def leave_room(namenode: InProcess, vfs: VFS, room: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """So many bytes, and the mount has heard of it."""

    def admit(ino: InodeId, size: int, copies: int) -> Admission:
        nonlocal room
        if size > room:
            raise NoSpace
        room -= size
        return Admission(lambda: None, lambda attr: True)

    monkeypatch.setattr(namenode._deferral, "admit", admit)
    monkeypatch.setattr(namenode.sessions, "_free_bytes", lambda: room)
    monkeypatch.setattr(Reading, "space", lambda *_: wire.SpaceAnswer(room, room, 0))
    namenode.sessions.send_nodes()
    await until(lambda: vfs._session.reserve is not None)


@pytest.mark.parametrize(("name", "size"), [(b"first", 2000), (b"second", 900)])
def test_what_was_taken_before_is_kept(name: bytes, size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """In the same file, where both would be one batch; and in another one, whose room the long write would take."""

    async def run(namenode: InProcess, one: VFS) -> None:
        await leave_room(namenode, one, 1024, monkeypatch)
        attr, first = await one.create(PROGRAM, ROOT, b"first", 0o644, os.O_WRONLY | os.O_CREAT)
        _, second = await one.create(PROGRAM, ROOT, name, 0o644, os.O_WRONLY | os.O_CREAT)
        await one.write(PROGRAM, first.handle, 0, b"x" * 400, append=False)
        with pytest.raises(NoSpace):
            await one.write(PROGRAM, second.handle, 400, b"y" * size, append=False)
        assert namenode.content(attr.ino) == b"x" * 400

    with_mounts(1, run)


def test_datanodes_that_were_away_have_no_more_room_for_that(monkeypatch: pytest.MonkeyPatch) -> None:
    """They take writes again before the mount has heard of their room."""

    async def run(namenode: InProcess, one: VFS) -> None:
        await leave_room(namenode, one, 1024, monkeypatch)
        monkeypatch.setattr(namenode.sessions, "_free_bytes", lambda: None)
        namenode.sessions.send_nodes()
        await until(lambda: one._session.reserve is None)
        _, opened = await one.create(PROGRAM, ROOT, b"file", 0o644, os.O_WRONLY | os.O_CREAT)
        with pytest.raises(NoSpace):
            await one.write(PROGRAM, opened.handle, 0, b"x" * 2000, append=False)

    with_mounts(1, run)
