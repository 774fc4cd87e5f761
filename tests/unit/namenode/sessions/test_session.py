"""A user's mount keeps no names of a directory that he may list no more."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest

from dfslib.model import Attr, FileType, InodeId, User
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.sessions.connection import Connection
from dfslib.namenode.sessions.session import Session

DIRECTORY = InodeId(5)
CHMOD = {keys.inode(DIRECTORY): records.encode(Attr(DIRECTORY, FileType.DIRECTORY, 0o711))}


class FakeConnection:
    def __init__(self) -> None:
        self.has_sent = asyncio.Event()
        self.is_cut_off = False

    def send(self, message: object) -> None:
        self.has_sent.set()

    def cut_off(self, reason: bytes) -> None:
        self.is_cut_off = True


@pytest.mark.parametrize("has_forgotten", [False, True])
@pytest.mark.parametrize("has_listed", [False, True])
def test_a_chmod_cuts_off_who_has_listed_until_he_has_forgotten(has_listed: bool, has_forgotten: bool) -> None:
    async def is_cut_off() -> bool:
        session, connection = Session("id", "name", 0), FakeConnection()
        session.who = Principal(user=User(1000, 1000))
        session.begins_anew(cast(Connection, connection))
        session.asks(DIRECTORY, b"name")
        if has_listed:
            session.lists(DIRECTORY)
        forgetting = asyncio.create_task(session.forget_directory(DIRECTORY))
        await connection.has_sent.wait()
        if has_forgotten:
            session.gave_back(1)
            await forgetting
        session.others_changed(CHMOD, lambda who, names, asked: names)
        forgetting.cancel()
        await asyncio.wait([forgetting])
        return connection.is_cut_off

    assert asyncio.run(is_cut_off()) == (has_listed and not has_forgotten)
