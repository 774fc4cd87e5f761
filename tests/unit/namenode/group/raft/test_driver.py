"""Members with real logs and real connections, in one process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from dfslib.errors import InvalidArgument
from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.log.port import Commit, Deposed
from dfslib.namenode.replication.raft import driver
from dfslib.namenode.replication.raft.core import Stage
from dfslib.namenode.replication.raft.driver import RaftLog
from dfslib.namenode.replication.raft.entries import Entry
from dfslib.namenode.replication.raft.log import begin
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.replication.raft.messages import Append
from dfslib.runtime.system import DISK, SYSTEM
from tests.deadline import DEADLINE_S, until
from tests.unit.namenode.group.raft.memory_replica import MemoryReplica

KEY = b"k" * 32


class Member:
    """A server with a log, and what a namenode would do with it. Its store outlives the process."""

    def __init__(self, folder: Path, id: int) -> None:
        self.folder = folder / str(id)
        self.id = id
        self.replica = MemoryReplica()
        self.port = 0
        self.log: RaftLog
        self.running: asyncio.Task[None]
        self._runner: web.AppRunner

    @property
    def peer(self) -> Peer:
        return Peer(self.id, f"http://127.0.0.1:{self.port}/", f"folder-{self.id}")

    async def listen(self) -> None:
        """Before the others have to know where."""
        app = web.Application()
        app.router.add_get("/{path:.*}", self._answer)
        self._runner = web.AppRunner(app, handle_signals=False, shutdown_timeout=1)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", self.port)
        await site.start()
        self.port = self._runner.addresses[0][1]

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        if not hasattr(self, "log"):
            raise web.HTTPServiceUnavailable
        routes = {route.path: route.handler for route in self.log.routes()}
        response: web.StreamResponse = await routes[request.path](request)
        return response

    def start(self, key: bytes = KEY) -> None:
        self.log = RaftLog(self.folder, self.peer, self.replica, lambda: [key], SYSTEM)
        self.running = asyncio.create_task(self.log.run())

    async def stop(self) -> None:
        self.running.cancel()
        await asyncio.gather(self.running, return_exceptions=True)

    async def damage(self, text: bytes) -> None:
        """Of its log, while it does not run."""
        for path in (self.folder).glob("*.log"):
            path.write_bytes(path.read_bytes().replace(text, bytes(len(text))))

    async def close(self) -> None:
        if hasattr(self, "running"):
            await self.stop()
        await self._runner.cleanup()

    async def put(self, *texts: str) -> None:
        for text in texts:
            commit = Commit(self.replica.number + 1, text.encode())
            await self.log.append(commit)
            self.replica.commits.append(commit)
            self.log.on_durable(self.replica.durable)

    @property
    def texts(self) -> list[str]:
        return [commit.data.decode() for commit in self.replica.commits]


@asynccontextmanager
async def group(folder: Path, count: int) -> AsyncIterator[list[Member]]:
    members = [Member(folder, id + 1) for id in range(count)]
    try:
        async with asyncio.timeout(DEADLINE_S):
            for member in members:
                await member.listen()
            for member in members:
                begin(member.folder, member.peer.folder, [one.peer for one in members], DISK)
                member.start()
            yield members
    finally:
        for member in members:
            await member.close()


def in_a_loop(test: Callable[[Path], Coroutine[None, None, None]]) -> Callable[[Path], None]:
    def run(tmp_path: Path) -> None:
        asyncio.run(test(tmp_path))

    return run


async def leader_of(members: list[Member]) -> Member:
    leading = [asyncio.create_task(member.log.until_leading()) for member in members]
    done, waiting = await asyncio.wait(leading, return_when=asyncio.FIRST_COMPLETED)
    for task in waiting:
        task.cancel()
    return members[leading.index(done.pop())]


@in_a_loop
async def test_a_leader_whose_store_has_gone_back_appends_nothing(tmp_path: Path) -> None:
    async with group(tmp_path, 3) as members:
        first = await leader_of(members)
        await first.put("a", "b")
        first.replica.commits.pop()
        with pytest.raises(Deposed):
            await first.put("another b")
        await (await leader_of([member for member in members if member is not first])).put("c")
        await first.stop()
        first.start()
        await until(lambda: all(member.texts == ["a", "b", "c"] for member in members))


@in_a_loop
async def test_another_one_leads_when_the_leader_is_gone(tmp_path: Path) -> None:
    async with group(tmp_path, 3) as members:
        first = await leader_of(members)
        await first.put("a")
        await first.stop()
        others = [member for member in members if member is not first]
        second = await leader_of(others)
        await second.put("b")
        first.start()
        await until(lambda: all(member.texts == ["a", "b"] for member in members))


@in_a_loop
async def test_a_single_one_becomes_three_and_one_again(tmp_path: Path) -> None:
    async with group(tmp_path, 1) as members:
        first = members[0]
        await first.log.until_leading()
        await first.put("a", "b")
        for id in (2, 3):
            added = Member(tmp_path, id)
            members.append(added)
            await added.listen()
            begin(added.folder, added.peer.folder, [], DISK)
            added.start()
            await first.log.add(added.peer)
        await until(lambda: [one.role for one in first.log.status()] == ["leader", "follower", "follower"])
        await first.put("c")
        await until(lambda: all(member.texts == ["a", "b", "c"] for member in members))
        with pytest.raises(InvalidArgument):
            await first.log.add(Peer(2, "http://127.0.0.1:1/", "another folder"))
        await first.log.remove(2)
        await first.log.remove(3)
        await first.put("d")
        assert [one.role for one in first.log.status()] == ["leader"]


@in_a_loop
async def test_who_is_expected_never_leads(tmp_path: Path) -> None:
    """Nor is it taken for the leader while there is none."""
    member = Member(tmp_path, 1)
    await member.listen()
    begin(member.folder, member.peer.folder, [member.peer, Peer(2, "http://127.0.0.1:9/", "")], DISK)
    member.start()
    try:
        assert [one.role for one in member.log.status()] == ["follower", "learner"]
        await member.log.until_leading()
        assert [one.role for one in member.log.status()] == ["leader", "learner"]
    finally:
        await member.close()


@in_a_loop
async def test_who_was_away_for_long_takes_a_snapshot(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(driver, "KEPT_BYTES", 5000)
        async with group(tmp_path, 3) as members:
            leader = await leader_of(members)
            away = next(member for member in members if member is not leader)
            await away.stop()
            texts = [str(number) for number in range(200)]
            await leader.put(*texts)
            await until(lambda: leader.log._core.log.base.index > 100)
            away.start()
            await until(lambda: away.texts == texts)
            await leader.put("more")
            await until(lambda: away.texts == [*texts, "more"])


@in_a_loop
async def test_one_snapshot_is_enough(tmp_path: Path) -> None:
    """It is wanted again and again while it is under way."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(driver, "KEPT_BYTES", 5000)
        async with group(tmp_path, 3) as members:
            leader = await leader_of(members)
            away = next(member for member in members if member is not leader)
            await away.stop()
            texts = [str(number) for number in range(200)]
            await leader.put(*texts)
            await until(lambda: leader.log._core.log.base.index > 100)
            write, made = leader.replica.write_snapshot, []

            async def write_slowly(path: Path) -> int:
                made.append(path)
                await away.log._is_behind.wait()
                return await write(path)

            patched.setattr(leader.replica, "write_snapshot", write_slowly)
            away.start()
            await until(lambda: away.texts == texts)
            await leader.put(*texts)
            await until(lambda: away.texts == texts * 2)
            assert len(made) == 1


def leave_half_a_snapshot(path: Path) -> None:
    """As the process of `copy_store` does that is killed."""
    (aside := path.with_name(f"{path.name}.copying")).mkdir()
    (aside / "data.mdb").write_bytes(b"half")


@in_a_loop
async def test_who_wants_a_snapshot_no_more_holds_up_nobody(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(driver, "KEPT_BYTES", 5000)
        async with group(tmp_path, 3) as members:
            leader = await leader_of(members)
            away = next(member for member in members if member is not leader)
            await away.stop()
            texts = [str(number) for number in range(200)]
            await leader.put(*texts)
            await until(lambda: leader.log._core.log.base.index > 100)
            write, is_asked = leader.replica.write_snapshot, asyncio.Event()

            async def hang_at_first(path: Path) -> int:
                if not is_asked.is_set():
                    leave_half_a_snapshot(path)
                    is_asked.set()
                    await asyncio.Event().wait()
                return await write(path)

            patched.setattr(leader.replica, "write_snapshot", hang_at_first)
            away.start()
            await is_asked.wait()
            await away.stop()
            away.start()
            await until(lambda: away.texts == texts)
            await until(lambda: not any((leader.folder / "snapshots").iterdir()))


@in_a_loop
async def test_who_died_over_a_snapshot_starts_again(tmp_path: Path) -> None:
    async with group(tmp_path, 1) as (member,):
        await leader_of([member])
        await member.stop()
        leave_half_a_snapshot(member.folder / "snapshots/sent-3")
        member.start()
        await leader_of([member])
        assert not any((member.folder / "snapshots").iterdir())


@in_a_loop
async def test_a_store_that_was_lost_comes_back(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(driver, "KEPT_BYTES", 5000)
        patched.setattr(segments, "_SEGMENT_BYTES", 5000)
        async with group(tmp_path, 3) as members:
            leader = await leader_of(members)
            texts = [str(number) for number in range(200)]
            await leader.put(*texts)
            other = next(member for member in members if member is not leader)
            await until(lambda: other.texts == texts and other.log._core.log.base.index > 100)
            await other.stop()
            other.replica = MemoryReplica()
            other.start()
            await until(lambda: other.texts == texts)


@in_a_loop
async def test_a_damaged_log_is_mended_by_the_others(tmp_path: Path) -> None:
    async with group(tmp_path, 3) as members:
        leader = await leader_of(members)
        await leader.put("first", "second", "third")
        other = next(member for member in members if member is not leader)
        await until(lambda: other.texts == ["first", "second", "third"])
        await other.stop()
        await other.damage(b"second")
        other.start()
        assert other.log._core.state.is_damaged
        await until(lambda: not other.log._core.state.is_damaged)


@in_a_loop
async def test_who_hangs_keeps_nobody_waiting(tmp_path: Path) -> None:
    async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    hanging = await asyncio.start_server(hang, "127.0.0.1", 0, start_serving=False)
    members = [Member(tmp_path, 1), Member(tmp_path, 2)]
    async with hanging:
        port = hanging.sockets[0].getsockname()[1]  # it takes connections, and nobody hears them
        third = Peer(3, f"http://127.0.0.1:{port}/", "folder-3")
        try:
            for member in members:
                await member.listen()
            for member in members:
                begin(member.folder, member.peer.folder, [*(one.peer for one in members), third], DISK)
                member.start()
            leader = await leader_of(members)
            await leader.put(*map(str, range(50)))
        finally:
            for member in members:
                await member.close()


@in_a_loop
async def test_who_has_another_key_is_not_heard(tmp_path: Path) -> None:
    async with group(tmp_path, 3) as members:
        leader = await leader_of(members)
        other = next(member for member in members if member is not leader)
        await other.stop()
        other.start(key=b"another key")
        await leader.put("a", "b")
        await until(lambda: other.log._core.stage is Stage.TRYING)
        assert other.texts == []
        assert leader.log.may_answer


@in_a_loop
async def test_what_another_leader_has_replaced_was_not_appended(tmp_path: Path) -> None:
    async with group(tmp_path, 3) as members:
        leader = await leader_of(members)
        others = [member for member in members if member is not leader]
        for member in others:
            await member.stop()
        appending = asyncio.create_task(leader.put("lost"))
        await until(lambda: len(leader.log._waiting) == 1)
        core = leader.log._core
        last, before = core.log.last, core.log.term_at(core.log.last - 1)
        assert before is not None
        sender, term = others[0].peer, core.term + 1
        new = Append(sender.folder, core.own, term, last - 1, before, last, [Entry(last, term)])
        leader.log._receive(sender, [new])
        assert core.log.committed == last
        with pytest.raises(Deposed):
            await appending
