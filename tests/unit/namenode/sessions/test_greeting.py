"""How the namenode greets and serves a mount, over a real WebSocket."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any, cast

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from msgspec.structs import replace

from dfslib.model import InodeId
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.cluster.identity import Cluster
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.sessions.app import SessionRoutes
from dfslib.namenode.sessions.requests import Requests
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.runtime.system import CHANCE, EXECUTOR
from dfslib.runtime.tasks import Tasks
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.wire.session import (
    Answer,
    CancelLock,
    Done,
    Failure,
    GetLayout,
    GetSpace,
    Hello,
    Layout,
    Operation,
    Request,
    Welcome,
    decode_from_namenode,
    encode,
)
from tests.fixtures.memory_engine import MemoryEngine
from tests.unit.namenode.no_limits import NO_LIMITS

NEW = Hello(PROTOCOL_VERSION, "new:/mnt", version=VERSION)


class Namenode:
    client: TestClient[web.Request, web.Application]

    def __init__(self) -> None:
        self.cluster, self.tasks = Cluster(), Tasks()
        engine = MemoryEngine(EXECUTOR)
        writer, stamp = cast(BlockWriter, None), itertools.count(1).__next__
        self.sessions = Sessions(engine, writer, Registry(5, 60), 60.0, lambda: 0.0, stamp, CHANCE, EXECUTOR)
        self.requests = SimpleNamespace(
            done=Done(), look=lambda session, operation: None, blocking_directories=lambda session, operation: []
        )
        self.routes = SessionRoutes(
            self.sessions, cast(Requests, self.requests), None, self.cluster, self.tasks, NO_LIMITS
        )

    async def greet(self, hello: Hello) -> Any:
        """The first frame that a mount gets, and its connection."""
        self.socket = await self.client.ws_connect("/session")
        await self.socket.send_bytes(encode(hello))
        return await self.frame()

    async def frame(self) -> Any:
        message = await self.socket.receive(30)
        assert message.type is aiohttp.WSMsgType.BINARY
        return decode_from_namenode(message.data)


def run(work: Callable[[Namenode], Awaitable[None]]) -> None:
    async def body() -> None:
        namenode = Namenode()
        app = web.Application()
        app.add_routes(namenode.routes.routes())
        async with TestClient(TestServer(app)) as namenode.client:
            await work(namenode)
        await namenode.tasks.close()

    asyncio.run(body())


def test_who_leads_no_more_answers_nothing() -> None:
    async def work(namenode: Namenode) -> None:
        may_answer = [True]
        namenode.routes._may_answer = may_answer.pop
        await namenode.greet(NEW)
        await namenode.socket.send_bytes(encode(Request(1, CancelLock(7), 1)))
        assert await namenode.frame() == Answer(1, Done())
        may_answer.append(False)
        await namenode.socket.send_bytes(encode(Request(2, CancelLock(7), 1)))
        assert (await namenode.socket.receive(30)).type is aiohttp.WSMsgType.CLOSE

    run(work)


@pytest.mark.parametrize(
    ("hello", "older"),
    [([2, "m", "", ["levels"], "0.2.0", []], "mount"), ([PROTOCOL_VERSION + 1, "m", {"new": 1}], "namenode")],
)
def test_a_mount_of_another_protocol_version_is_refused_with_both_versions(hello, older):
    async def work(namenode):
        failure = await namenode.greet(hello)
        assert isinstance(failure, Failure)
        assert (failure.seq, failure.error) == (-1, "EVERSION")
        assert f"protocol {PROTOCOL_VERSION} " in failure.message
        assert failure.message.endswith(f"protocol {hello[0]}: update the {older}")
        assert namenode.sessions.all() == []
        assert isinstance(await namenode.greet(NEW), Welcome)
        assert [session.version for session in namenode.sessions.all()] == [VERSION]

    run(work)


def test_a_mount_whose_requests_are_not_taken_for_now_hears_that_the_namenode_is_there() -> None:
    async def work(namenode: Namenode) -> None:
        await namenode.greet(NEW)
        (session,) = namenode.sessions.all()
        socket = await namenode.client.ws_connect("/session", autoping=False)
        await socket.send_bytes(encode(replace(NEW, session=session.id)))
        await socket.receive(30)
        over = asyncio.Event()

        async def change(seq: int) -> None:
            await over.wait()
            session.finished(seq)

        while await session.wait_for_capacity(0):
            session.start(seq := 100 + len(session.running), change(seq))
        for seq in (1, 2):
            await socket.send_bytes(encode(Request(seq, CancelLock(9), 0)))
        assert decode_from_namenode((await socket.receive(30)).data) == Answer(1, Done())
        assert (await socket.receive(30)).type is aiohttp.WSMsgType.PONG
        over.set()
        while (message := await socket.receive(30)).type is aiohttp.WSMsgType.PONG:
            pass
        assert decode_from_namenode(message.data) == Answer(2, Done())

    run(work)


def test_what_a_mount_can_ask_for_again_is_not_kept_for_it() -> None:
    async def work(namenode: Namenode) -> None:
        async def change(session: Session, seq: int, operation: Any) -> Any:
            return Layout(1, 0, [], {}) if isinstance(operation, GetLayout) else Done()

        namenode.requests.change = change
        await namenode.greet(NEW)
        (session,) = namenode.sessions.all()
        asked: list[Operation] = [GetLayout(InodeId(7), 0, 1), GetSpace()]
        for seq, operation in enumerate(asked, 1):
            await namenode.socket.send_bytes(encode(Request(seq, operation)))
            await namenode.frame()
        assert [session.answer_again(seq) for seq in (1, 2)] == [False, True]

    run(work)


def test_requests_that_have_come_in_advance_are_taken_one_in_a_turn() -> None:
    """Else one mount that sends many has everybody else wait for all of them."""

    async def work(namenode: Namenode) -> None:
        count = 200
        this_turn = most_in_a_turn = 0

        def next_turn() -> None:
            nonlocal this_turn
            this_turn = 0

        def look(session: Session, operation: Operation) -> Done:
            nonlocal this_turn, most_in_a_turn
            asyncio.get_running_loop().call_soon(next_turn)
            this_turn += 1
            most_in_a_turn = max(most_in_a_turn, this_turn)
            return Done()

        namenode.requests.look = look
        await namenode.greet(NEW)
        for seq in range(count):
            await namenode.socket.send_bytes(encode(Request(seq, GetSpace())))
        for seq in range(count):
            assert await namenode.frame() == Answer(seq, Done())
        assert most_in_a_turn == 1

    run(work)
