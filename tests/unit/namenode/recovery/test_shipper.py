"""Copies of the metadata on datanodes: whatever they hold leads to what the store had. LMDB, files, HTTP."""

from __future__ import annotations

import asyncio
import io
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from dfslib.errors import Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster.identity import Cluster
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.replication.archive import sender as sender_module
from dfslib.namenode.replication.archive import shipper as shipper_module
from dfslib.namenode.replication.archive.chains import best_chain
from dfslib.namenode.replication.archive.cursor import ArchiveCursor
from dfslib.namenode.replication.archive.retention import AGES_NS, HOUR_NS
from dfslib.namenode.replication.archive.shipper import Shipper
from dfslib.namenode.replication.log import tail
from dfslib.namenode.store import committer
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_check import check
from dfslib.namenode.store.checkpoint_format import Header, parse_name, read_commits, read_header, read_records
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import DISK, SYSTEM
from dfslib.transfer.peer_session import PeerSession, open_peer_session
from dfslib.tree import records
from dfslib.tree.transactions.engine import KEY_MAX, ReadTxn, Txn
from dfslib.tree.transactions.hash_chain import Digest
from dfslib.tree.transactions.history import Lineage
from dfslib.version import FORMAT_VERSION
from dfslib.wire.messages import JoinRequest
from tests.deadline import DEADLINE_S
from tests.unit.namenode.fake_datanode import FakeDatanode
from tests.unit.namenode.stores import go_on

State = dict[bytes, bytes]


def everything(txn: ReadTxn) -> State:
    return {bytes(key): bytes(value) for key, value in txn.scan(b"", b"\xff" * KEY_MAX)}


class Shipped:
    """A store, a shipper, datanodes; and every state that the store was ever in, by commit."""

    def __init__(self, folder: Path, nodes: list[FakeDatanode], session: PeerSession) -> None:
        self.nodes = nodes
        self.engine = LmdbEngine(folder / "store", SYSTEM)
        self.cluster = Cluster()
        self.cluster.opened("c1", 2, None)
        self.registry = Registry(1e9, 1e9)
        self.later_ns = 0
        self.session = session
        self.history: dict[int, State] = {0: {}}
        self.heads: dict[int, Lineage] = {0: self.engine.history.head}
        self.folder = folder / "copies"
        self.archived = folder / "store" / "log" / "archived"
        self.start()

    def start(self) -> None:
        cursor = ArchiveCursor(self.engine.tail, self.archived, DISK)
        cursor.opened(self.cluster.epoch)
        self.may_write = asyncio.Event()
        self.may_write.set()
        self.shipper = Shipper(
            self.session,
            self.engine,
            self.registry,
            self.cluster,
            cursor,
            self.write_checkpoint,
            self.folder,
            self.wall_ns,
            time.monotonic,
        )
        self.shipper.opened()

    def wall_ns(self) -> int:
        """Now, or a while later."""
        return time.time_ns() + self.later_ns

    async def write_checkpoint(self, about: Header, path: Path) -> Header:
        """As a process that checks the store, whose check it is not."""
        await self.may_write.wait()
        return await asyncio.to_thread(self.engine.read, lambda txn: write_snapshot(txn, about, path, DISK))

    def join(self, node: FakeDatanode) -> None:
        message = JoinRequest(node.name, "c1", 1, 1, node.url, "", 100, 0, 100, 0)
        self.registry.join(message, node.url, time.monotonic(), 0).reported = True
        self.shipper.joined(NodeId(node.name))

    async def commit(self, **values: str | None) -> None:
        def change(txn: Txn) -> None:
            for key, value in values.items():
                if value is None:
                    txn.delete(key.encode())
                else:
                    txn.put(key.encode(), value.encode())

        await self.engine.transact(change)
        self.engine.read(lambda txn: self.history.update({txn.number: everything(txn)}))
        self.heads[self.number()] = self.engine.history.head

    def number(self) -> int:
        return self.engine.read(lambda txn: txn.number)

    def reach(self, node: FakeDatanode) -> int:
        """The commit that the datanode's files lead to; what they lead to is what the store was then."""
        names = [name for text in node.files if (name := parse_name(text)) is not None]
        chain = best_chain(names)
        if chain is None:
            return 0
        found: State = {}
        for name in chain.files:
            file = io.BytesIO(node.files[str(name)])
            header = check(file, name, "c1")
            assert set(header.nodes) <= {known.name for known in self.nodes}
            if str(name) in node.positions and name.last:  # what was put there otherwise tells nothing
                assert (header.head, header.runs) == (self.heads[name.last], self.engine.history.runs)
                assert header.before in (b"", self.heads[name.first - 1].chain if name.first else b"")
                assert node.positions[str(name)] == str(header.position)
            file.seek(0)
            read_header(file)
            if name.is_checkpoint:
                for frame in read_records(file):
                    found.update(frame)
                continue
            go_on(found, file)
        assert found == self.history[chain.reach[1]]
        digest = Digest()
        for key, value in found.items():
            digest.change(key, None, value)
        assert digest.value == self.heads[chain.reach[1]].digest
        return chain.reach[1]

    async def until(self, condition: Callable[[], object], what: str) -> None:
        """Rounds go on until it holds."""
        end_s = time.monotonic() + DEADLINE_S
        while not condition():
            assert time.monotonic() < end_s, what
            await self.shipper.run_once()


@asynccontextmanager
async def shipped(folder: Path, count: int) -> AsyncIterator[Shipped]:
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(FakeDatanode(f"n{n}").running()) for n in range(count)]
        session = open_peer_session()
        made = Shipped(folder, nodes, session)
        try:
            made.shipper.begin()
            for node in nodes:
                made.join(node)
            yield made
        finally:
            for node in nodes:
                node.works.set()
            await made.shipper.close()
            await session.close()
            made.engine.close()


Scenario = Callable[[Shipped], Awaitable[None]]


def run(folder: Path, count: int, scenario: Scenario) -> None:
    async def whole() -> None:
        async with shipped(folder, count) as made:
            await scenario(made)

    asyncio.run(whole())


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Long enough on any machine for a datanode that works: a round brings it all there is."""
    monkeypatch.setattr(shipper_module, "_WAIT_S", 5.0)
    monkeypatch.setattr(sender_module, "_LIST_S", 5.0)


def test_a_checkpoint_then_journals_on_every_datanode(tmp_path: Path) -> None:
    async def scenario(made: Shipped) -> None:
        await made.commit(a="1", b="2")
        await made.shipper.run_once()
        await made.commit(a="3", b=None)
        await made.commit(c="4")
        before_ns = time.time_ns()
        await made.shipper.run_once()
        for node in made.nodes:
            assert made.reach(node) == made.number()
            assert [name.split("-")[0] for name in sorted(node.files)] == ["checkpoint", "journal"]
        assert made.shipper.complete() == 2
        assert made.cluster.copied_until_ns is not None
        assert made.cluster.copied_until_ns >= before_ns
        until_ns = made.cluster.copied_until_ns
        await made.shipper.run_once()  # nothing to send, and it is known to be all
        assert made.cluster.copied_until_ns > until_ns
        assert {len(node.files) for node in made.nodes} == {2}

    run(tmp_path, 2, scenario)


def test_a_journal_lacks_deferred_bytes_that_are_gone_by_its_end(tmp_path: Path) -> None:
    async def scenario(made: Shipped) -> None:
        (node,) = made.nodes
        await made.commit(a="1")
        await made.shipper.run_once()
        await made.commit(w1="gone", w2="stays", b="no bytes of a file")
        await made.commit(w1=None, b=None)
        await made.shipper.run_once()
        assert made.reach(node) == made.number()
        file = io.BytesIO(node.files[max(node.files)])
        read_header(file)
        values = {value for commits in read_commits(file) for _, changes in commits for _, value in changes}
        assert values & {b"gone", b"stays", b"no bytes of a file"} == {b"stays", b"no bytes of a file"}

    run(tmp_path, 1, scenario)


def test_every_file_states_the_format(tmp_path):
    async def scenario(made):
        (node,) = made.nodes
        await made.engine.transact(lambda txn: records.begin_cluster(txn, "c1", 1))
        await made.shipper.run_once()
        await made.commit(a="1")
        await made.shipper.run_once()
        assert len(node.files) > 1
        assert {read_header(io.BytesIO(data)).format for data in node.files.values()} == {FORMAT_VERSION}

    run(tmp_path, 1, scenario)


def test_one_that_hangs_holds_up_no_other(tmp_path: Path) -> None:
    async def scenario(made: Shipped) -> None:
        good, bad = made.nodes
        await made.commit(a="0")
        await made.shipper.run_once()
        bad.works.clear()
        for number in range(5):
            await made.commit(a=f"{number}")
            await made.shipper.run_once()
            assert made.reach(good) == made.number()
        assert bad.hanging == 1
        assert made.shipper.complete() == 1
        bad.works.set()
        await made.until(lambda: made.shipper.complete() == 2, "it is caught up with")
        assert made.reach(bad) == made.number()

    run(tmp_path, 2, scenario)


def test_one_that_refuses_and_one_that_joins_late_are_brought_everything(tmp_path: Path) -> None:
    async def scenario(made: Shipped) -> None:
        first, second = made.nodes
        second.refuses = True
        for number in range(3):
            await made.commit(a=f"{number}")
            await made.shipper.run_once()
        assert made.shipper.failures
        assert not second.files
        second.refuses = False
        first.files.clear()  # its volume is new
        made.join(first)
        await made.shipper.run_once()
        assert made.reach(first) == made.reach(second) == made.number()

    run(tmp_path, 2, scenario)


def test_what_one_that_joins_anew_had_before_is_not_believed(tmp_path: Path) -> None:
    """It was listed before it joined, and the answer comes after."""

    async def scenario(made: Shipped) -> None:
        node = made.nodes[0]
        await made.commit(a="0")
        await made.shipper.run_once()
        assert made.reach(node) == made.number()

        def lose_everything() -> None:
            node.files.clear()
            made.join(node)

        made.join(node)
        node.before_answer = lose_everything
        await made.until(lambda: made.shipper.complete() == 1, "it is brought everything anew")
        assert made.reach(node) == made.number()

    run(tmp_path, 1, scenario)


@pytest.mark.parametrize("kind", ["checkpoint", "journal"])
def test_a_copy_that_a_datanode_has_lost_is_brought_again(tmp_path: Path, kind: str) -> None:
    async def scenario(made: Shipped) -> None:
        (node,) = made.nodes
        for number in range(15):
            await made.commit(a=f"{number}")
            await made.shipper.run_once()
            if number == 1:
                del node.files[next(name for name in node.files if name.startswith(kind))]
        assert made.reach(node) == made.number()

    run(tmp_path, 1, scenario)


@pytest.mark.parametrize("harm", ["flipped", "cut", "deleted", "unreadable"])
@pytest.mark.parametrize("kind", ["checkpoint", "journal"])
def test_a_file_that_is_damaged_before_it_is_sent_is_replaced(tmp_path: Path, kind: str, harm: str) -> None:
    async def scenario(made: Shipped) -> None:
        (node,) = made.nodes
        node.refuses = True
        for number in range(1 if kind == "checkpoint" else 2):
            await made.commit(a=f"{number}")
            await made.shipper.run_once()
        (path,) = made.folder.glob(f"{kind}-*")
        data = path.read_bytes()
        path.write_bytes(data[:-1] + (bytes([data[-1] ^ 1]) if harm == "flipped" else b""))
        if harm in ("deleted", "unreadable"):
            path.unlink()
        if harm == "unreadable":
            path.symlink_to("/proc/self/mem")  # whose first page gives EIO
        node.refuses = False
        for _ in range(2):
            await made.shipper.run_once()
        assert made.reach(node) == made.number()
        await made.commit(a="last")
        await made.shipper.run_once()
        assert sum(name.startswith("checkpoint") for name in node.files) == 1

    run(tmp_path, 1, scenario)


def test_journals_go_on_while_a_checkpoint_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shipper_module, "_SEGMENTS_MAX", 2)

    async def scenario(made: Shipped) -> None:
        node = made.nodes[0]
        await made.commit(**{f"k{n}": "v" for n in range(3000)})
        await made.shipper.run_once()
        made.may_write.clear()  # the next checkpoint takes until the end
        for number in range(6):
            await made.commit(a=f"{number}")
            await made.shipper.run_once()
            assert made.reach(node) == made.number()
        assert sum("checkpoint" in name for name in node.files) == 1
        await made.commit(a="last")
        await made.shipper.close()
        assert made.reach(node) == made.number()

    run(tmp_path, 1, scenario)


def test_the_last_changes_go_to_one_that_was_still_at_those_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(made: Shipped) -> None:
        node = made.nodes[0]
        await made.commit(a="1")
        await made.shipper.run_once()
        node.works.clear()
        monkeypatch.setattr(shipper_module, "_WAIT_S", 0.01)
        await made.commit(a="2")
        await made.shipper.run_once()
        await made.commit(a="last")
        stopping = asyncio.create_task(made.shipper.close())
        while not (stopping.done() or any(made.folder.glob(f"*{made.number():020}"))):  # noqa: ASYNC110 - a file wakes nobody
            await asyncio.sleep(0)
        node.works.set()
        await stopping
        assert made.reach(node) == made.number()

    run(tmp_path, 1, scenario)


def test_the_chain_before_is_kept_and_most_older_ones_go(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shipper_module, "_SEGMENTS_MAX", 2)

    async def scenario(made: Shipped) -> None:
        good, bad = made.nodes
        bad.files["journal-000001-" + "0" * 20 + "-" + "0" * 20] = b"of an earlier epoch"
        bad.files["not-ours"] = b"kept"
        for number in range(20):
            bad.refuses = 5 < number < 12
            await made.commit(a=f"{number}")
            await made.shipper.run_once()
            assert made.reach(good) == made.number()
        assert made.reach(bad) == made.number()
        for node in made.nodes:
            checkpoints = [name for name in node.files if name.startswith("checkpoint")]
            assert len(checkpoints) == 3  # the oldest will be the one of an hour ago
            assert len(node.files) < 10
            del node.files[max(checkpoints)]
            assert made.reach(node) > 0  # the chain before goes as far as it went
        assert bad.files["not-ours"] == b"kept"

    run(tmp_path, 2, scenario)


def test_generations_are_kept_over_restarts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that is an hour old, one of a day, one of a week: each can be restored by itself."""
    monkeypatch.setattr(shipper_module, "_SEGMENTS_MAX", 1)

    async def scenario(made: Shipped) -> None:
        node = made.nodes[0]
        for number in range(80):
            made.later_ns += 5 * HOUR_NS
            if number % 7 == 6:  # of its checkpoints a new process knows but the names
                await made.shipper.close()
                made.start()
                made.shipper.begin()
                for one in made.nodes:
                    made.join(one)
            if number == 60:
                spoilt = min(name for name in node.files if name.startswith("checkpoint"))
                node.files[spoilt] = b"no header"
            await made.commit(a=f"{number}")
            await made.shipper.run_once()
            assert made.reach(node) == made.number()
        checkpoints = [name for name in map(parse_name, node.files) if name is not None and name.is_checkpoint]
        ages_ns = []
        for name in checkpoints:
            data = node.files[str(name)]
            if data == b"no header":
                continue
            check(io.BytesIO(data), name, "c1")
            ages_ns.append(made.wall_ns() - read_header(io.BytesIO(data)).time_ns)
        assert len(checkpoints) <= 9
        for age_ns in AGES_NS:
            assert any(age_ns <= found_ns <= 2 * age_ns + 10 * HOUR_NS for found_ns in ages_ns)

    run(tmp_path, 1, scenario)


def test_what_grows_too_large_to_be_kept_is_replaced_by_a_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tail, "BYTES_MAX", 2000)

    async def scenario(made: Shipped) -> None:
        await made.commit(a="0")
        await made.shipper.run_once()
        await made.commit(a="x" * 2000)
        await made.commit(b="1")
        await made.shipper.run_once()
        await made.commit(c="1")
        await made.shipper.run_once()
        assert made.reach(made.nodes[0]) == made.number()
        assert sum("checkpoint" in name for name in made.nodes[0].files) == 2

    run(tmp_path, 1, scenario)


def test_one_that_is_stopped_soon_after_a_crash_brings_what_the_one_before_had_not(tmp_path: Path) -> None:
    async def scenario(made: Shipped) -> None:
        node = made.nodes[0]
        await made.commit(a="1")
        await made.shipper.run_once()
        await made.commit(a="2")
        made.cluster = Cluster()
        made.cluster.known("c1", 2)
        made.cluster.opened("c1", 2, None)
        made.start()
        made.shipper.begin()
        made.join(node)
        await made.commit(a="3")
        await made.shipper.close()
        assert made.reach(node) == made.number()

    run(tmp_path, 1, scenario)


def test_one_that_leads_its_group_no_more_ends_all_the_same(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: object) -> None:
        raise Unavailable("another namenode may have taken over")

    async def scenario(made: Shipped) -> None:
        await made.commit(a="1")
        await made.shipper.run_once()
        await made.commit(a="2")
        with monkeypatch.context() as deposed:
            deposed.setattr(made.engine, "read", refuse)
            await made.shipper.close()

    run(tmp_path, 1, scenario)


def test_a_checkpoint_that_makes_up_for_a_gap_is_waited_for_at_the_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Journals behind the gap lead nowhere."""
    monkeypatch.setattr(tail, "BYTES_MAX", 2000)

    async def scenario(made: Shipped) -> None:
        node = made.nodes[0]
        await made.commit(a="1")
        await made.shipper.run_once()
        assert made.reach(node) == made.number()
        made.may_write.clear()
        monkeypatch.setattr(shipper_module, "_WAIT_S", 0.01)
        await made.commit(a="x" * 2000)
        await made.shipper.run_once()
        await made.commit(a="last")
        stopping = asyncio.create_task(made.shipper.close())
        await asyncio.sleep(0)
        made.may_write.set()
        await stopping
        assert made.reach(node) == made.number()

    run(tmp_path, 1, scenario)


def test_a_commit_that_bypasses_the_log_is_covered_by_a_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr(committer, "_RECORD_BYTES_MAX", 1000)

    async def scenario(made):
        for values in ({"a": "0"}, {"a": "x" * 2000}, {"b": "1"}):
            await made.commit(**values)
            await made.shipper.run_once()
            assert made.reach(made.nodes[0]) == made.number()

    run(tmp_path, 1, scenario)


def test_a_full_disk_of_the_namenode_is_made_up_for(tmp_path: Path) -> None:
    async def scenario(made: Shipped) -> None:
        await made.commit(a="0")
        await made.shipper.run_once()
        (made.folder / "journal").mkdir()  # as good as a full disk: the file cannot be made
        await made.commit(a="1")
        await made.shipper.run_once()
        (made.folder / "journal").rmdir()
        await made.commit(a="2")
        await made.shipper.run_once()
        assert made.reach(made.nodes[0]) == made.number()

    run(tmp_path, 1, scenario)


@pytest.mark.parametrize("_", range(3))
def test_whatever_fails_what_datanodes_hold_was_once_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, _: int
) -> None:
    seed = random.randrange(1 << 30)
    print(f"seed {seed}")
    monkeypatch.setattr(shipper_module, "_SEGMENTS_MAX", 3)
    monkeypatch.setattr(shipper_module, "_WAIT_S", 0.02)  # whatever a round leaves undone is done in the end
    monkeypatch.setattr(sender_module, "_LIST_S", 0.2)
    chance = random.Random(seed)

    async def scenario(made: Shipped) -> None:
        for _ in range(60):
            for _ in range(chance.randrange(4)):
                keys = chance.sample("abcdefgh", 3)
                await made.commit(**{key: chance.choice(["1", "2", None]) for key in keys})
            node = chance.choice(made.nodes)
            act = chance.randrange(8)
            node.refuses = act == 0
            if act == 1:
                made.join(node)
            elif act == 2:
                node.works.clear()
            elif act == 3:
                node.files.clear()
                made.join(node)
            elif act > 5:
                node.works.set()
            await made.shipper.run_once()
            for one in made.nodes:
                made.reach(one)
        for node in made.nodes:
            node.refuses = False
            node.works.set()
        await made.commit(end="1")
        await made.until(lambda: made.shipper.complete() == 3, "all have everything")
        await made.until(partial(reached_end, made), "and the last commit")

    run(tmp_path, 3, scenario)


def reached_end(made: Shipped) -> bool:
    return all(made.reach(node) == made.number() for node in made.nodes)
