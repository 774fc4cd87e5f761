"""What a mount that is late may have open is kept only until it has answered."""

from __future__ import annotations

import asyncio

import pytest

from dfslib.model import InodeId
from dfslib.namenode.operations.recalls import Change, Held
from dfslib.namenode.sessions import unreported_opens
from dfslib.namenode.sessions.connection import Connection
from dfslib.wire.leases import Level, Release
from tests.deadline import until
from tests.interleaving import memory_engine
from tests.unit.namenode.sessions.test_table import FakeSocket, table

FILE = InodeId(5)


@pytest.mark.parametrize("turns", range(1, 10))
def test_in_whichever_turn_around_the_end_of_its_time_it_answers(turns: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a file that is removed would stay for as long as the mount."""
    monkeypatch.setattr(unreported_opens, "_REPORT_S", 0.0)

    async def scenario() -> None:
        sessions = table(memory_engine())
        session = await sessions.begin("mount")
        sessions.connected(session, Connection(FakeSocket()))
        session.leases.may_read, session.leases.renewed_s = True, float("-inf")
        session.leases.grant([FILE], Level.READ)
        recalling = asyncio.create_task(sessions.leases.recall(Held({session.id: [FILE]}), Change(None)))
        while not sessions.leases._replies:  # noqa: ASYNC110 - turns are counted
            await asyncio.sleep(0)
        ((_, number),) = sessions.leases._replies
        for _ in range(turns - 1):
            await asyncio.sleep(0)
        sessions.leases.handle(session, Release(number=number))
        await recalling
        sessions.unreported_opens.expire()
        assert FILE not in sessions

    asyncio.run(scenario())


def test_nothing_is_kept_for_a_session_that_ends_during_a_recall() -> None:
    async def scenario() -> None:
        sessions = table(memory_engine())
        session = await sessions.begin("mount")
        sessions.connected(session, Connection(FakeSocket()))
        session.leases.may_read = True
        sessions.leases.renew(session)
        sessions.leases.grant_read(session, [FILE])
        recall = sessions.leases.recall(Held({session.id: [FILE]}), Change(None))

        async def end() -> None:
            await until(lambda: sessions.leases._replies)
            await sessions.end(session)

        await asyncio.gather(recall, end())
        assert FILE not in sessions

    asyncio.run(scenario())
