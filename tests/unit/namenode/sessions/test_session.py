"""A user's mount keeps no names of a directory that he may list no more; what is kept of answers is bounded."""

from __future__ import annotations

from typing import cast
from unittest.mock import patch

import pytest

from dfslib.model import Attr, FileType, InodeId, User
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.sessions.connection import Connection
from dfslib.namenode.sessions.leases import written_by
from dfslib.namenode.sessions.session import Session
from dfslib.tree import keys, records
from dfslib.wire.session import Answer, Done, Value

DIRECTORY = InodeId(5)
CHMOD = {keys.inode(DIRECTORY): records.encode(Attr(DIRECTORY, FileType.DIRECTORY, 0o711))}


class FakeConnection:
    def __init__(self) -> None:
        self.is_cut_off = False

    def abort(self, reason: bytes) -> None:
        self.is_cut_off = True


@pytest.mark.parametrize("has_forgotten", [False, True])
@pytest.mark.parametrize("has_listed", [False, True])
def test_a_chmod_cuts_off_who_has_listed_until_he_has_forgotten(has_listed: bool, has_forgotten: bool) -> None:
    session, connection = Session("id", "name", 0), FakeConnection()
    session.who = Principal(user=User(1000, 1000))
    session.attach(cast(Connection, connection))
    session.leases.grant_entries(DIRECTORY, is_complete=has_listed)
    recall = session.leases.recall_cache(DIRECTORY, 1)
    if has_forgotten:
        session.leases.settle(recall, is_released=True)
    session.others_changed(CHMOD, written_by(CHMOD), lambda who, names, asked: names)
    assert connection.is_cut_off == (has_listed and not has_forgotten)


def test_of_answers_that_a_mount_never_gives_up_the_oldest_are_forgotten() -> None:
    session, count = Session("id", "name", 0), 100
    for seq in range(count):
        session.answer(Answer(seq, Value(bytes(1 << 20))))
    kept = [seq for seq in range(count) if session.answer_again(seq)]
    assert 0 < len(kept) <= 32
    assert kept == list(range(count - len(kept), count))


@pytest.mark.parametrize("stride", [1, 10**7])
def test_a_request_costs_the_same_however_many_answers_are_kept(stride: int) -> None:
    """Counted in comparisons of a kept answer's number. `stride`: by so much each request confirms more."""
    session, count, first = Session("id", "name", 0), 1000, 1 << 40
    looked_at = 0

    class Counted(int):
        def __lt__(self, other: int) -> bool:
            nonlocal looked_at
            looked_at += 1
            return int(self) < other

    with patch("dfslib.namenode.sessions.session.encode", return_value=b"frame"):
        for seq in range(first, first + count):
            session.answer(Answer(Counted(seq), Done()))
    for below in range(0, 100 * stride, stride):
        session.forget_answers(below)
    session.forget_answers(first + 99)
    assert looked_at < count
    assert [session.answer_again(first + seq) for seq in (98, 99)] == [False, True]
