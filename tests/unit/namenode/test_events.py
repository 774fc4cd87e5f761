"""The event feed: what survives a stop or a crash, and the limits on age and size."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dfslib.errors import InvalidArgument, NoSpace, Unavailable
from dfslib.model import ROOT, FileType, InodeId
from dfslib.namenode.api.events import app, event_store, feed, visibility
from dfslib.namenode.api.events.deriving import Event, Kind
from dfslib.namenode.api.events.event_store import LAST, EventCursor
from dfslib.namenode.api.events.feed import Feed
from dfslib.namenode.api.events.positions import parse_position, position_of
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.recovery.restore.filling import clear, mark
from dfslib.namenode.replication.log import tail
from dfslib.namenode.replication.log.local import LocalLog
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import CLOCK, DISK, SYSTEM
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.rename import Name, rename
from tests.deadline import DEADLINE_S

DIRECTORY = NewInode(type=FileType.DIRECTORY, mode=0o755)


class Process:
    """A namenode's store and its feed, from the start to an end."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.now_s = 0.0
        self.engine = LmdbEngine(folder / "db", SYSTEM, opened=False)
        ports = SYSTEM._replace(clock=CLOCK._replace(monotonic_s=lambda: self.now_s))
        self.feed = Feed(self.engine, self.engine.tail, folder / "events", ports)
        self.feed.resume()
        self.engine.open()

    async def mkdir(self, name: str) -> None:
        await self.engine.transact(lambda txn: create(txn, ROOT, name.encode(), DIRECTORY, CLOCK.wall_ns()))

    async def names(self, after: EventCursor) -> list[str] | None:
        """Of all that was made behind a place, once it is told; None where that is not kept."""
        head = self.engine.history.head.number
        found: list[str] = []
        async with asyncio.timeout(DEADLINE_S):
            while after < (head, LAST):
                told = self.feed.news
                page = self.feed.read(after, 2)
                if page is None:
                    return None
                found += [event.path.decode()[1:] for _, event in page.events]
                if page.until == after:
                    await told.wait()
                after = page.until
        return found

    def stop(self) -> None:
        self.feed.stop()
        self.engine.close()
        self.feed.close()

    def killed(self) -> Path:
        """What the end of the process at this moment would leave."""
        copy = self.folder.with_name(f"{self.folder.name}'")
        while True:
            try:
                return shutil.copytree(self.folder, copy)
            except shutil.Error:  # the thread that makes events has given up a file meanwhile
                shutil.rmtree(copy)


def run(folder: Path, use: Callable[[Process], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        process = Process(folder)
        try:
            return await use(process)
        finally:
            process.stop()

    return asyncio.run(main())


async def begin(process: Process) -> EventCursor:
    await process.engine.transact(lambda txn: make_root(txn, 1))
    await process.mkdir("before")
    await process.feed.begin()
    return process.feed.now()


async def given_up(process: Process) -> None:
    """Wait until nothing becomes an event any more."""
    async with asyncio.timeout(DEADLINE_S):
        while process.feed._is_running:
            await process.feed.news.wait()


async def go_on(after: EventCursor, process: Process) -> list[str] | None:
    process.feed.opened()
    await process.feed.begin()
    await process.mkdir("later")
    return await process.names(after)


@pytest.mark.parametrize("how", ["stopped", "killed", "killed before the commit", "killed after the commit"])
def test_a_process_goes_on_where_the_last_one_was(tmp_path: Path, how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    left = tmp_path / "a"

    async def first(process: Process) -> EventCursor:
        nonlocal left
        place = await begin(process)
        for number in range(20):
            await process.mkdir(str(number))
        if how == "killed":
            left = process.killed()
        if how.startswith("killed "):
            append = LocalLog.append

            def append_and_copy(log: LocalLog, *arguments: Any) -> None:
                nonlocal left
                if "before" in how:
                    left = process.killed()
                append(log, *arguments)
                if "after" in how:
                    left = process.killed()

            monkeypatch.setattr(LocalLog, "append", append_and_copy)
            await process.mkdir("last")
            monkeypatch.undo()
        return place

    place = run(tmp_path / "a", first)
    expected = [*map(str, range(20)), *["last"] * (how == "killed after the commit"), "later"]
    assert run(left, partial(go_on, place)) == expected


def test_a_commit_that_fails_is_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another one has its number then."""

    async def use(process: Process) -> None:
        place = await begin(process)
        await process.mkdir("a")

        def broken(*_: object) -> None:
            raise NoSpace("the namenode's disk is full")

        with monkeypatch.context() as patch:
            patch.setattr(LocalLog, "reserve", broken)
            with pytest.raises(NoSpace):
                await process.mkdir("fails")
        await process.mkdir("b")
        assert await process.names(place) == ["a", "b"]

    run(tmp_path / "a", use)
    assert run(tmp_path / "a", partial(go_on, EventCursor(2, LAST))) == ["a", "b", "later"]


@pytest.mark.parametrize("harm", ["power cut", "older store", "changes without us", "restored"])
def test_what_is_not_all_there_is_not_gone_on_from(tmp_path: Path, harm: str, monkeypatch: pytest.MonkeyPatch) -> None:
    left = tmp_path / "a"

    async def first(process: Process) -> EventCursor:
        nonlocal left
        place = await begin(process)
        await process.mkdir("a")
        if harm == "older store":
            shutil.copytree(tmp_path / "a" / "db", tmp_path / "older")
        await process.mkdir("b")
        assert await process.names(place) == ["a", "b"]
        left = process.killed()
        return place

    place = run(tmp_path / "a", first)
    if harm == "power cut":
        monkeypatch.setattr(feed, "boot_id", lambda: "another")
    elif harm == "older store":
        shutil.rmtree(left / "db")
        (tmp_path / "older").rename(left / "db")
    else:
        engine = LmdbEngine(left / "db", SYSTEM)

        async def change() -> None:
            if harm == "restored":
                await mark(engine, "c1")
                await clear(engine)
                await engine.transact(lambda txn: make_root(txn, 1))
            else:
                await engine.transact(lambda txn: create(txn, ROOT, b"unseen", DIRECTORY, 5))

        asyncio.run(change())
        engine.close()

    async def then(process: Process) -> None:
        process.feed.opened()
        await given_up(process)
        await process.feed.begin()
        new = process.feed.now()
        await process.mkdir("later")
        assert await process.names(new) == ["later"]
        assert await process.names(place) is None

    run(left, then)


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> dict[Path, bytes]:
    """What each file had at its last sync."""
    found: dict[Path, bytes] = {}

    def note(fd: int) -> None:
        if (path := Path(f"/proc/self/fd/{fd}").readlink()).is_file():
            found[path] = path.read_bytes()

    monkeypatch.setattr(DISK, "sync_file", note)
    return found


async def begin_indexed(process: Process) -> EventCursor:
    place = await begin(process)
    await process.mkdir("a")
    assert await process.names(place) == ["a"]
    return place


def test_after_an_end_in_order_a_power_cut_takes_no_event(
    tmp_path: Path, synced: dict[Path, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def first(process: Process) -> EventCursor:
        place = await begin_indexed(process)
        process.feed.stop()
        for name in "bc":
            await process.mkdir(name)
        return place

    place = run(tmp_path, first)
    boot = tmp_path / "events/boot"
    boot.write_bytes(synced.get(boot.with_name("boot.new"), b""))
    monkeypatch.setattr(feed, "boot_id", lambda: "another")
    assert run(tmp_path, partial(go_on, place)) == ["a", "b", "c", "later"]


def test_an_end_in_order_says_nothing_of_what_the_next_process_writes(
    tmp_path: Path, synced: dict[Path, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    place = run(tmp_path / "a", begin_indexed)
    boot = tmp_path / "a/events/boot"
    synced[boot] = boot.read_bytes()  # by the kernel, in time

    async def second(process: Process) -> Path:
        await go_on(place, process)
        left = process.killed()
        (left / "events/boot").write_bytes(synced[boot])
        return left

    left = run(tmp_path / "a", second)
    monkeypatch.setattr(feed, "boot_id", lambda: "another")
    Process(left).stop()
    assert not (left / "events").exists()


def test_events_whose_sync_has_failed_are_not_gone_on_from(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next process would sync them for nothing, and say that it has ended in order."""
    left = tmp_path / "killed"

    def fail(_: object) -> None:
        shutil.copytree(tmp_path / "a", left)
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        patch.setattr(DISK, "sync_store", fail)
        run(tmp_path / "a", begin_indexed)
    Process(left).stop()
    assert not (left / "events").exists()


def test_a_store_that_is_cleared_while_it_is_followed(tmp_path: Path) -> None:
    async def use(process: Process) -> None:
        place = await begin(process)
        await process.mkdir("a")
        await mark(process.engine, "c1")
        await process.mkdir("b")
        await given_up(process)
        await process.feed.begin()
        assert await process.names(place) is None

    run(tmp_path / "a", use)


def test_how_much_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def use(process: Process) -> None:
        place = await begin(process)
        await process.mkdir("a")
        behind_a = process.feed.now()
        await process.mkdir("b")
        assert await process.names(place) == ["a", "b"]
        page = process.feed.read(place, 1)
        assert page is not None
        monkeypatch.setattr(event_store, "KEEP_BYTES", 2 * len(event_store._encode(page.events[0][1])) + 8)
        await process.mkdir("c")
        assert await process.names(behind_a) == ["b", "c"]
        assert await process.names(place) is None
        monkeypatch.setattr(event_store, "KEEP_S", 0.0)
        await process.mkdir("d")
        assert await process.names(EventCursor(behind_a.number + 2, LAST)) == ["d"]
        assert await process.names(behind_a) is None

    run(tmp_path / "a", use)


def test_more_changes_than_can_wait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They are given up, and the next who asks begins anew."""

    async def use(process: Process) -> None:
        place = await begin(process)
        monkeypatch.setattr(tail, "BYTES_MAX", 10)
        await process.mkdir("a")
        monkeypatch.undo()
        await given_up(process)
        await process.feed.begin()
        new = process.feed.now()
        await process.mkdir("b")
        assert await process.names(new) == ["b"]
        assert await process.names(place) is None

    run(tmp_path / "a", use)


def test_nothing_is_done_before_and_a_day_after_somebody_watches(tmp_path: Path) -> None:
    async def use(process: Process) -> None:
        folder = tmp_path / "a" / "events"
        assert not folder.exists()
        await begin(process)
        with process.feed.watching():
            process.now_s = 2 * event_store.KEEP_S
            await process.feed.run_once()
            assert folder.exists()
        await process.feed.run_once()
        assert folder.exists()
        process.now_s += event_store.KEEP_S + 1
        await process.feed.run_once()
        assert not folder.exists()
        await process.mkdir("unseen")
        assert not folder.exists()

    run(tmp_path / "a", use)


def test_a_disk_that_takes_no_events(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The tree changes all the same, and the feed does not start again and again."""

    async def use(process: Process) -> None:
        await process.engine.transact(lambda txn: make_root(txn, 1))

        def full(*_: object) -> None:
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(event_store.EventStore, "begin", full)
        await process.feed.begin()
        await given_up(process)
        with pytest.raises(Unavailable, match="cannot be stored"):
            await process.feed.begin()
        await process.mkdir("a")
        monkeypatch.undo()
        process.now_s += 60
        await process.feed.begin()
        place = process.feed.now()
        await process.mkdir("b")
        assert await process.names(place) == ["b"]

    run(tmp_path / "a", use)


def test_a_watcher_is_not_given_the_error_of_a_commit_that_it_has_waited_in(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All transactions of a commit fail with it. A client takes "no space" for final, and would watch no more."""

    async def use(process: Process) -> None:
        await process.engine.transact(lambda txn: make_root(txn, 1))

        async def full(*_: object) -> None:
            raise NoSpace("the namenode's disk is full")

        with monkeypatch.context() as patch:
            patch.setattr(process.engine, "transact", full)
            with pytest.raises(Unavailable, match="disk is full"):
                await process.feed.begin()
        await process.feed.begin()
        place = process.feed.now()
        await process.mkdir("a")
        assert await process.names(place) == ["a"]

    run(tmp_path / "a", use)


def test_paths_are_those_of_the_commit_when_the_metadata_was_unreadable_meanwhile(tmp_path, monkeypatch):
    """As when the leader lease lapses: the read does its work, and only then fails."""

    async def use(process):
        place = await begin(process)
        read, failed = process.engine.read, threading.Event()

        def lapsed(fn):
            read(fn)
            failed.set()
            raise Unavailable("the leader lease has lapsed")

        with monkeypatch.context() as patch:
            patch.setattr(process.engine, "read", lapsed)
            made = await process.engine.transact(lambda txn: create(txn, ROOT, b"a", DIRECTORY, 5))
            await process.engine.transact(lambda txn: create(txn, made.ino, b"x", DIRECTORY, 6))
            await process.engine.transact(lambda txn: rename(txn, Name(ROOT, b"a"), Name(ROOT, b"b"), 7))
            await process.engine.transact(lambda txn: create(txn, made.ino, b"y", DIRECTORY, 8))
            assert await asyncio.to_thread(failed.wait, DEADLINE_S)
        assert await process.names(place) == ["a", "a/x", "b", "b/y"]

    run(tmp_path / "a", use)


def test_positions(tmp_path: Path) -> None:
    async def use(process: Process) -> None:
        await begin(process)
        history = process.engine.history
        number, run_id = history.head.number, history.head.run.hex()
        for place, text in (
            (EventCursor(number, LAST), f"{number}-{run_id}"),
            (EventCursor(number, 7), f"{number}.7-{run_id}"),
        ):
            assert str(position_of(place, history)) == text
            assert parse_position(text) == position_of(place, history)
            assert parse_position(text).is_of(history)
        assert not parse_position(f"{number + 1}-{run_id}").is_of(history)
        assert not parse_position(f"{number}-{'0' * 16}").is_of(history)

    run(tmp_path / "a", use)
    for text in ("1", "-", "1-x", "1.-", "١-", "1-" + "0" * 15, "1" * 30 + "-", "1-\n"):
        with pytest.raises(InvalidArgument):
            parse_position(text)


class _Answer:
    def __init__(self) -> None:
        self.data = b""
        self._more = asyncio.Event()

    async def write(self, data: bytes) -> None:
        self.data += data
        self._more.set()

    async def until(self, end: bytes) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while not self.data.endswith(end):
                self._more.clear()
                await self._more.wait()


def test_who_hears_nothing_is_told_how_far_it_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a position would be too old one day though nothing was missed."""
    monkeypatch.setattr(app, "_QUIET_S", 0.01)

    async def use(process: Process) -> None:
        await begin(process)
        answer: Any = _Answer()
        watcher = asyncio.create_task(
            app._Watcher(process.feed, process.engine, answer, b"/elsewhere", Principal).run(None)
        )
        await answer.until(b"\n\n:\n\n")
        await process.mkdir("a")
        position = str(position_of(process.feed.now(), process.engine.history)).encode()
        await answer.until(b"\n\nid: %b\n\n:\n\n" % position)
        assert b'"/a"' not in answer.data
        process.feed.stop()
        await asyncio.wait_for(watcher, DEADLINE_S)

    run(tmp_path / "a", use)


def test_who_is_far_behind_lets_others_work_and_hears_how_far_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app, "_QUIET_S", 0.0)
    monkeypatch.setattr(app, "_PAGE", 1)

    async def use(process: Process) -> None:
        await begin(process)
        first = process.feed.now()
        for name in "abcdefgh":
            await process.mkdir(name)
        assert await process.names(first) == list("abcdefgh")
        answer: Any = _Answer()
        watcher = app._Watcher(process.feed, process.engine, answer, b"/elsewhere", Principal)
        watching = asyncio.create_task(watcher.run(position_of(first, process.engine.history)))
        await answer.until(b"\n\n")
        assert answer.data.count(b"id: ") < 8
        await answer.until(b"\n\n:\n\n")
        assert answer.data.count(b"id: ") > 8
        process.feed.stop()
        await asyncio.wait_for(watching, DEADLINE_S)

    run(tmp_path / "a", use)


@pytest.mark.parametrize(
    ("kind", "path", "old_path", "seen"),
    [
        (Kind.MOVED, b"/t/a/new", b"/b/secret", (Kind.MOVED, b"/t/a/new", None)),
        (Kind.MOVED, b"/b/secret", b"/t/a/old", (Kind.DELETED, b"/t/a/old", None)),
        (Kind.MOVED, b"/t/a/new", b"/t/a/old", (Kind.MOVED, b"/t/a/new", b"/t/a/old")),
        (Kind.EXCHANGED, b"/b/secret", b"/t/a/x", None),
        (Kind.MOVED, b"/secret", b"/t", (Kind.DELETED, b"/t/a", None)),
        (Kind.MOVED, b"/t", b"/secret", (Kind.MOVED, b"/t/a", None)),
        (Kind.DELETED, b"/t", None, (Kind.DELETED, b"/t/a", None)),
    ],
)
def test_who_is_bound_to_a_directory_hears_of_no_other(
    kind: Kind, path: bytes, old_path: bytes | None, seen: tuple[Kind, bytes, bytes | None] | None
) -> None:
    event = Event(kind, path, FileType.DIRECTORY, InodeId(7), 1, old_path, True, 3, 4, 5)
    visible = visibility.seen_from(event, b"/t/a")
    assert (visible and (visible.kind, visible.path, visible.old_path)) == seen
