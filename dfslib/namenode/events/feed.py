"""Makes events of commits while anybody watches, and for a day after that, in a thread of its own.

    commit ─► Changes (in the committing thread) ─► Kept: the index of names, the events ─► who watches reads on

Nothing is kept, and nothing done, before somebody has watched. The first one has all names of the tree indexed. What is
kept outlives the process: by the same boot of the machine, or after an orderly end; else it is begun anew.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from dfslib.errors import DfsError, Unavailable
from dfslib.model import InodeId
from dfslib.namenode.events.changes import Changes, Lost
from dfslib.namenode.events.kept import KEEP_S, LAST, EventCursor, Kept, Page
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn
from dfslib.namenode.metadata.lineage import lineage_of
from dfslib.namenode.namespace import records
from dfslib.runtime.boot import boot_id
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.events")

_ROUND: Final = 500
"""Commits in one transaction of the events' store: some 20 ms."""
_AGAIN_S: Final = 10.0
"""After a failure, as of a full disk, nobody has all names indexed again before this."""
_REST_S: Final = 0.01
"""Between two rounds: while one change follows the other they are taken together, or the thread that commits would wait
for this one again and again."""
FOLDER: Final = "events"
"""Beside the metadata."""
_ENDED: Final = "ended in order"


class Feed:
    def __init__(
        self, engine: MetadataEngine, folder: Path, monotonic_s: Callable[[], float], disk: Disk, executor: Executor
    ) -> None:
        """`folder` is this object's own."""
        self._engine = engine
        self._folder = folder
        self._disk = disk
        self._executor = executor
        self._mark = folder / "boot"
        """By which boot of the machine the rest was written, or that it is all on the disk."""
        self._monotonic_s = monotonic_s
        self._changes = Changes(folder / "changes", disk, executor)
        self._kept: Kept | None = None
        self._thread: threading.Thread | None = None
        self._begins: asyncio.Task[None] | None = None
        self._ends = executor.lock()
        """Held while all is given up, or closed."""
        self._resumed = False
        self._is_running = False
        self._stopping = False
        self._rest = executor.event()
        """Is set to cut a rest short."""
        self._watchers = 0
        self._watched_s = monotonic_s()
        """When the last one left."""
        self._failed_s = -_AGAIN_S
        self._told = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    # -------------------------------------------------------------------------------------- with the process

    def resume(self) -> None:
        """Before the metadata is opened: go on from what the process before has kept, if that is to be believed."""
        if not self._folder.exists():
            return
        try:
            found = self._mark.read_text()
            if found in (_ENDED, boot_id()):
                with self._mark.open("w") as file:
                    file.write(boot_id())
                    file.flush()
                    self._disk.sync_file(file.fileno())  # else _ENDED could outlive files that are torn from now on
                self._changes.resume()
                self._resumed = True
                self._engine.follow(self._changes)
                return
            log.info(event("events are begun anew", reason="the machine has started since"))
        except (OSError, ValueError, *UNDECODABLE) as error:
            log.warning(event("events are begun anew", reason=error))
        shutil.rmtree(self._folder, ignore_errors=True)

    def opened(self) -> None:
        """The metadata is open."""
        if self._resumed and not self._is_running:
            self._resumed = False
            try:
                kept = Kept(self._folder / "kept", self._disk, self._executor)
                self._kept = kept
                if kept.done is None or kept.done > self._changes.settle(self._engine.history.head):
                    raise Lost("the index of names was not ready, or the metadata is older")
            except Exception as error:  # noqa: BLE001 - whatever it is, the tree is served
                log.warning(event("events are begun anew", reason=repr(error)))
                self._give_up()
            else:
                self._start(kept, None)

    def stop(self) -> None:
        """The process is going to end: those who watch are told to come again."""
        self._stopping = True
        self._rest.set()
        self._changes.interrupt()
        self._ring()

    def close(self) -> None:
        """After the metadata: what it committed last is kept, too."""
        self.stop()
        with self._ends:
            if self._thread is not None:
                self._thread.join()
            try:
                is_whole = self._changes.close()
                if self._kept is not None and is_whole:
                    self._mark.unlink(missing_ok=True)  # first: after a sync that fails, the next one proves nothing
                    self._kept.close(sync=True)
                    self._changes.sync()
                    self._disk.replace_file(self._mark, _ENDED.encode())
                elif self._kept is not None:
                    self._kept.close(sync=False)
            except Exception as error:  # noqa: BLE001 - of the disk; the process ends well all the same
                log.warning(event("events are not kept", reason=error))
                with contextlib.suppress(OSError):  # a file system that has given up takes no change
                    self._mark.unlink()

    async def run_once(self) -> None:
        """Give all of it up where nobody has watched for a day."""
        is_idle = not self._watchers and self._monotonic_s() - self._watched_s > KEEP_S
        if is_idle and self._is_running and not self._stopping:
            self._is_running = False
            await asyncio.to_thread(self._give_up)

    # ---------------------------------------------------------------------------------------- for who watches

    @property
    def stopping(self) -> bool:
        return self._stopping

    @contextlib.contextmanager
    def watching(self) -> Iterator[int]:
        """Somebody watches; how many do."""
        self._watchers += 1
        try:
            yield self._watchers
        finally:
            self._watchers -= 1
            self._watched_s = self._monotonic_s()

    def now(self) -> EventCursor:
        """Behind all that is committed."""
        return EventCursor(self._engine.history.head.number, LAST)

    async def begin(self) -> None:
        """Have all that is committed from now on become events. Raises Unavailable."""
        if self._is_running:
            return
        if self._begins is None or self._begins.done():
            self._begins = asyncio.create_task(self._begin(), name="events")
            self._begins.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.shield(self._begins)  # whoever asked may leave: others wait, too

    async def _begin(self) -> None:
        if self._stopping:
            raise Unavailable("the namenode is stopping")
        if self._monotonic_s() - self._failed_s < _AGAIN_S:
            raise Unavailable("events cannot be kept at the moment; the namenode's log tells why")
        try:
            kept = await asyncio.to_thread(self._anew)
        except Exception as error:
            self._failed(error)
            raise Unavailable(f"events cannot be kept: {error}") from error
        self._kept = kept
        self._engine.follow(self._changes)
        try:
            await self._engine.transact(lambda _: None)  # behind it, every commit was seen
        except DfsError as error:  # of the commit that it has shared with others, as on a full disk
            raise Unavailable(f"events cannot be begun: {error}") from error
        began: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._start(kept, began)
        await began

    def read(self, after: EventCursor, most: int) -> Page | None:
        """Events behind a place; None where they are not kept any more. Behind one of the future there are none."""
        kept = self._kept
        if kept is None or kept.done is None:  # the names are being indexed: it began before `after`
            return Page([], after)
        return kept.read(after, most)

    @property
    def told(self) -> asyncio.Event:
        """Is set when there are new events. To be had before they are read."""
        return self._told

    # ------------------------------------------------------------------------------------------- in the thread

    def _start(self, kept: Kept, began: asyncio.Future[None] | None) -> None:
        """`began` is done when the names are being indexed; None: they are."""
        self._loop = asyncio.get_running_loop()
        self._is_running = True
        self._thread = self._executor.thread(partial(self._run, kept, began), "events", daemon=True)
        self._thread.start()

    def _run(self, kept: Kept, began: asyncio.Future[None] | None) -> None:
        try:
            if began is not None:
                self._engine.read_long(lambda txn: self._index(txn, kept, began))
                self._wake()
            while commits := self._changes.take(_ROUND):
                if kept.add(commits):
                    self._wake()
                self._changes.forget(commits[-1].number)
                self._rest.wait(_REST_S)
        except Lost:
            log.warning(event("events are begun anew", reason="too many changes at once, or metadata is restored"))
        except Exception as error:  # noqa: BLE001 - of the disk, or of the store that is closed
            self._failed(error)
        else:
            return
        self._is_running = False
        self._wake(began)

    def _index(self, txn: ReadTxn, kept: Kept, began: asyncio.Future[None]) -> None:
        """Begin with the names of this snapshot; all later commits are in `_changes`."""
        head = lineage_of(txn)
        if head is not None:
            self._changes.known(head)
        self._wake(began)
        kept.fill(self._names(txn), txn.number)

    def _names(self, txn: ReadTxn) -> Iterator[tuple[InodeId, tuple[InodeId, bytes]]]:
        for parent, name, dentry in records.scan_all_dentries(txn):
            if self._stopping:
                raise Unavailable("the namenode is stopping")
            yield dentry.ino, (parent, name)

    def _wake(self, began: asyncio.Future[None] | None = None) -> None:
        assert self._loop is not None
        with contextlib.suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._ring, began)

    def _ring(self, began: asyncio.Future[None] | None = None) -> None:
        if began is not None and not began.done():
            began.set_result(None)
        told, self._told = self._told, asyncio.Event()
        told.set()

    def _failed(self, error: Exception) -> None:
        self._failed_s = self._monotonic_s()
        if not self._stopping:
            log.error(event("events cannot be kept", reason=repr(error), again_in_s=_AGAIN_S), exc_info=error)

    def _anew(self) -> Kept:
        """Begin with nothing; from now on changes are kept."""
        self._give_up()
        self._folder.mkdir(parents=True, exist_ok=True)
        self._mark.write_text(boot_id())
        self._changes.begin()
        return Kept(self._folder / "kept", self._disk, self._executor)

    def _give_up(self) -> None:
        """End the thread, and delete what was kept."""
        with self._ends:
            self._changes.end()
            if self._thread is not None:
                self._thread.join()
                self._thread = None
            kept, self._kept = self._kept, None
            if kept is not None:
                kept.close(sync=False)
            shutil.rmtree(self._folder, ignore_errors=True)
