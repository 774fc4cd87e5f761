"""Turns commits into events, in its own thread, while anyone watches and for a day afterwards.

    log ─► cursor ─► deriving.py ─► EventStore ─► each watcher reads on from its position

Nothing is stored or done before the first watcher arrives. The events survive a restart on the same boot of the
machine, or after a clean stop. Otherwise they start over.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from dfslib.errors import DfsError, Unavailable
from dfslib.namenode.api.events.changes import encode_changes
from dfslib.namenode.api.events.deriving import derive_next
from dfslib.namenode.api.events.event_store import KEEP_S, LAST, EventCursor, EventStore, Page
from dfslib.namenode.api.events.names import Names
from dfslib.namenode.replication.log.tail import Cursor, LogTail, Trimmed
from dfslib.runtime.boot import boot_id
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.tree.transactions.history import Lineage

log = logging.getLogger("dfs.events")

FOLDER: Final = "events"
"""In the metadata folder."""
_RETRY_S: Final = 10.0
"""After a failure, such as a full disk, the feed does not start again sooner than this."""
_PAUSE_S: Final = 0.01
"""Between rounds, so that commits are taken in batches and the commit thread rarely waits for the GIL."""
_UNAVAILABLE_S: Final = 0.2
"""The pause while the metadata cannot be read."""
_STOPPED_CLEANLY: Final = "ended in order"


class Feed:
    def __init__(self, engine: MetadataEngine, tail: LogTail, folder: Path, ports: Ports) -> None:
        """Derive events from the commits in `tail`, and store them in `folder`, which nothing else may use."""
        self._engine = engine
        self._tail = tail
        self._folder = folder
        self._disk = ports.disk
        self._executor = executor = ports.executor
        self._mark = folder / "boot"
        """Holds the id of the boot that wrote the event store, or says that the store was synced."""
        self._monotonic_s = ports.clock.monotonic_s
        self._cursor: Cursor | None = None
        self._store: EventStore | None = None
        self._thread: threading.Thread | None = None
        self._starting: asyncio.Task[None] | None = None
        self._ending = executor.lock()
        """Held while the events are discarded or closed."""
        self._is_resuming = False
        self._is_running = False
        self._stopping = False
        self._has_commits = executor.event()
        self._interrupted = executor.event()
        """Set to end the thread."""
        self._watchers = 0
        self._watched_s = self._monotonic_s()
        """When the last watcher left."""
        self._failed_s = -_RETRY_S
        self._news = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    # ----------------------------------------------------------------------------------------- start and stop

    def resume(self) -> None:
        """Prepare to continue the previous process's events, if they can be trusted. Call it before the store opens."""
        if not self._folder.exists():
            return
        try:
            if self._mark.read_text() in (_STOPPED_CLEANLY, boot_id()):
                with self._mark.open("w") as file:
                    file.write(boot_id())
                    file.flush()
                    self._disk.sync_file(file.fileno())  # or the clean mark could outlive pages torn from now on
                self._follow_log(0)
                self._is_resuming = True
                return
            log.info(event("events start over", reason="the machine has rebooted"))
        except (OSError, ValueError) as error:
            log.warning(event("events start over", reason=error))
        shutil.rmtree(self._folder, ignore_errors=True)

    def opened(self) -> None:
        """Resume the previous process's event feed, or discard it if the log does not continue it.

        Call this when the metadata is about to be served.
        """
        if not self._is_resuming:
            return
        self._is_resuming = False
        try:
            self._store = store = EventStore(self._folder / "kept", self._disk, self._executor)
            self._require_next_commit(store)
        except Exception as error:  # noqa: BLE001 - the tree is served whatever is wrong with the events
            log.warning(event("events start over", reason=repr(error)))
            self._discard()
        else:
            self._start(store, None)

    def _require_next_commit(self, store: EventStore) -> None:
        """Raise Trimmed unless the log continues from the last commit that became events."""
        assert self._cursor is not None
        head = self._engine.history.head
        if store.done is None or store.done > head.number:
            raise Trimmed("the stored events were never begun, or are newer than the metadata")
        following = self._cursor.read(0, after=store.done)
        if store.chain != (following[0].before if following else head.chain):
            raise Trimmed("the events belong to another history of the metadata")

    def stop(self) -> None:
        """Make the watchers reconnect, because the process is about to end."""
        self._stopping = True
        self._interrupt()
        self._notify()

    def close(self) -> None:
        """Sync and close the event store. Commits that have not become events yet remain in the log."""
        self.stop()
        with self._ending:
            if self._thread is not None:
                self._thread.join()
            if self._store is None:
                return
            try:
                self._mark.unlink(missing_ok=True)  # first: after a failed sync, a later one proves nothing
                self._store.close(sync=True)
                self._disk.replace_file(self._mark, _STOPPED_CLEANLY.encode())
            except Exception as error:  # noqa: BLE001 - a disk error; the process still stops cleanly
                log.warning(event("cannot save the events", reason=error))
                with contextlib.suppress(OSError):  # the file system may be read-only by now
                    self._mark.unlink()

    async def run_once(self) -> None:
        """Discard the events if nobody has watched for a day."""
        is_idle = not self._watchers and self._monotonic_s() - self._watched_s > KEEP_S
        if is_idle and self._is_running and not self._stopping:
            self._is_running = False
            await asyncio.to_thread(self._discard)

    # -------------------------------------------------------------------------------------------- for watchers

    @property
    def stopping(self) -> bool:
        return self._stopping

    @contextlib.contextmanager
    def watching(self) -> Iterator[int]:
        """Register a watcher for the duration of the block, and yield the current number of watchers."""
        self._watchers += 1
        try:
            yield self._watchers
        finally:
            self._watchers -= 1
            self._watched_s = self._monotonic_s()

    def now(self) -> EventCursor:
        """Return the event stream position just after the last commit."""
        return EventCursor(self._engine.history.head.number, LAST)

    async def begin(self) -> None:
        """Start the event feed unless it is running, so that all later commits produce events. Raises Unavailable."""
        if self._is_running:
            return
        if self._starting is None or self._starting.done():
            self._starting = asyncio.create_task(self._begin(), name="events")
            self._starting.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.shield(self._starting)  # other watchers may be waiting for it too

    async def _begin(self) -> None:
        if self._stopping:
            raise Unavailable("the namenode is stopping")
        if self._monotonic_s() - self._failed_s < _RETRY_S:
            raise Unavailable("events cannot be stored at the moment: see the namenode's log")
        try:
            store = await asyncio.to_thread(self._start_over)
        except Exception as error:
            self._failed(error)
            raise Unavailable(f"events cannot be stored: {error}") from error
        self._store = store
        self._follow_log(self._tail.committed)
        try:
            await self._engine.transact(lambda _: None)  # every later commit is logged with its changes
        except DfsError as error:  # of another transaction in the same commit, as on a full disk
            self._leave_log()
            raise Unavailable(f"events cannot be started: {error}") from error
        self._start(store, self._engine.history.head)

    def read(self, after: EventCursor, most: int) -> Page | None:
        """Return the events after a position, or None if they are no longer stored."""
        store = self._store
        if store is None or store.done is None:  # it is about to begin, at a commit before `after`
            return Page([], after)
        return store.read(after, most)

    @property
    def news(self) -> asyncio.Event:
        """An event that is set when new events are stored. Get it before reading, so that no wakeup is missed."""
        return self._news

    # ---------------------------------------------------------------------------------------------- the thread

    def _follow_log(self, position: int) -> None:
        self._cursor = self._tail.cursor(position, self._has_commits.set)
        self._tail.annotate = encode_changes

    def _leave_log(self) -> None:
        self._tail.annotate = None
        if self._cursor is not None:
            self._cursor.close()

    def _start(self, store: EventStore, head: Lineage | None) -> None:
        """Start the thread that turns commits into events. A new store begins after the commit `head`."""
        assert self._cursor is not None
        self._loop = asyncio.get_running_loop()
        self._is_running = True
        if not self._stopping:
            self._interrupted.clear()
        self._thread = self._executor.thread(partial(self._run, store, self._cursor, head), "events", daemon=True)
        self._thread.start()

    def _run(self, store: EventStore, cursor: Cursor, head: Lineage | None) -> None:
        try:
            if head is not None:
                store.begin(head.number, head.chain)
                self._wake()
            self._follow(store, cursor)
        except Trimmed as error:
            log.warning(event("events start over", reason=error))
        except Exception as error:  # noqa: BLE001 - of the disk, or of a store that has been closed
            self._failed(error)
        else:
            return
        self._leave_log()
        self._is_running = False
        self._wake()

    def _follow(self, store: EventStore, cursor: Cursor) -> None:
        assert store.done is not None
        names = Names(store.done)
        while True:
            cursor.advance(store.done)
            self._has_commits.clear()
            if self._interrupted.is_set():
                return
            if not cursor.read(0):
                self._has_commits.wait()
                continue
            try:
                commits = self._engine.read(partial(derive_next, cursor, names))
            except Unavailable as error:  # the leader lease has lapsed, or the process is about to end
                log.debug(event("events postponed", reason=error))
                names = Names(store.done)
                self._interrupted.wait(_UNAVAILABLE_S)
                continue
            if commits:
                store.add(commits)
            if any(events for _, events in commits):
                self._wake()
            self._interrupted.wait(_PAUSE_S)

    def _interrupt(self) -> None:
        self._interrupted.set()
        self._has_commits.set()

    def _wake(self) -> None:
        assert self._loop is not None
        with contextlib.suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._notify)

    def _notify(self) -> None:
        news, self._news = self._news, asyncio.Event()
        news.set()

    def _failed(self, error: Exception) -> None:
        self._failed_s = self._monotonic_s()
        if not self._stopping:
            log.error(event("events cannot be stored", reason=repr(error), again_in_s=_RETRY_S), exc_info=error)

    def _start_over(self) -> EventStore:
        self._discard()
        self._folder.mkdir(parents=True, exist_ok=True)
        self._mark.write_text(boot_id())
        return EventStore(self._folder / "kept", self._disk, self._executor)

    def _discard(self) -> None:
        """End the thread and delete the events."""
        with self._ending:
            self._interrupt()
            if self._thread is not None:
                self._thread.join()
                self._thread = None
            self._leave_log()
            store, self._store = self._store, None
            if store is not None:
                store.close(sync=False)
            shutil.rmtree(self._folder, ignore_errors=True)
