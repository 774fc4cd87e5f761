"""The results of a session's changes share a few keys, and each stays stored for as long as a retry can come."""

from __future__ import annotations

import asyncio

import pytest

from dfslib.errors import Exists
from dfslib.model import ROOT, FileType
from dfslib.namenode.operations.once import expire, last_stamp
from dfslib.namenode.sessions import result_slots
from dfslib.namenode.sessions.result_slots import ResultSlots
from dfslib.tree import keys
from dfslib.tree.create import make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.transactions.engine import prefix_end
from dfslib.wire import session as wire
from tests.interleaving import memory_engine
from tests.unit.namenode.sessions.test_table import requests_on, table


def create(seq):
    return wire.Create(ROOT, b"%d" % seq, FileType.FILE, 0o644, 0, 0)


def count_slots(engine):
    return engine.read(lambda txn: len(list(txn.scan(keys.RESULT_SLOTS, prefix_end(keys.RESULT_SLOTS)))))


async def new_session(engine):
    await engine.transact(lambda txn: make_root(txn, 1))
    sessions = table(engine)
    return sessions, await sessions.begin("mount")


def test_a_slot_is_reused_only_after_its_request_has_ended_and_is_acknowledged():
    slots = ResultSlots()
    assert [slots.take(seq) for seq in (1, 2, 3)] == [(0, False), (1, False), (2, False)]
    slots.answered(2)
    slots.answered(3)
    slots.acknowledged(3)  # the client has abandoned request 1, which still runs
    assert [slots.take(seq) for seq in (4, 5, 3, 1)] == [(1, False), (3, False), (2, True), (0, True)]


def test_loaded_slots_keep_their_requests_and_gaps_are_filled():
    slots = ResultSlots()
    slots.load({7: 2, 9: 0})
    assert [slots.take(seq) for seq in (10, 11, 7)] == [(1, False), (3, False), (2, True)]


def test_a_client_that_acknowledges_nothing_loses_the_results_that_were_answered_first(monkeypatch):
    monkeypatch.setattr(result_slots, "_ANSWERED_MAX", 4)
    slots = ResultSlots()
    slots.take(1)
    for seq in range(2, 100):
        assert slots.take(seq)[0] <= 5
        slots.answered(seq)
    slots.answered(1)
    assert slots.take(100)[0] != 0
    assert slots.take(1) == (0, True)


def test_an_unacknowledged_change_is_applied_once_across_a_restart():
    async def scenario():
        engine = memory_engine()
        sessions, session = await new_session(engine)
        for seq in range(1, 20):
            session.forget_answers(seq - 1)
            answer = await requests_on(engine, sessions).change(session, seq, create(seq))
            session.results.answered(seq)
        assert count_slots(engine) == 2
        assert engine.read(lambda txn: last_stamp(txn, 0)) > 0

        sessions = table(engine)
        session = sessions.resume(session.id)
        change = requests_on(engine, sessions).change
        session.forget_answers(19)
        await change(session, 20, create(20))
        assert (await change(session, 19, create(19))).attr == answer.attr
        with pytest.raises(Exists):
            await change(session, 21, create(19))

    asyncio.run(scenario())


def test_results_expire_only_after_their_session_has_ended():
    async def scenario():
        engine = memory_engine()
        sessions, session = await new_session(engine)
        for seq in (1, 2, 3):
            await requests_on(engine, sessions).change(session, seq, create(seq))
        assert await engine.transact(lambda txn: expire(txn, 2, 1 << 62)) == 0
        await sessions.end(session)
        assert await engine.transact(lambda txn: expire(txn, 2, 0)) == 0
        for expired in (2, 1, 0):
            assert await engine.transact(lambda txn: expire(txn, 2, 1 << 62)) == expired
            assert engine.read(lambda txn: list(check(txn))) == []
        assert count_slots(engine) == 0

    asyncio.run(scenario())
