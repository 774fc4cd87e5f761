"""Answers the mounts that read other clients' changes from the event feed (wire/changes.py).

A close leaves no trace in the metadata. So a change says whether its file is open for writing when it is read, and
the mount asks again about the files that were.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from dfslib.model import PATH_MAX, Attr, FileType, InodeId
from dfslib.namenode.api.events.deriving import Event, Kind
from dfslib.namenode.api.events.event_store import EventCursor
from dfslib.namenode.api.events.feed import Feed
from dfslib.namenode.api.events.positions import parse_position, position_of
from dfslib.namenode.api.events.visibility import may_list
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.sharing import Sharing
from dfslib.tree import records
from dfslib.tree.lookup import path_of
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn
from dfslib.wire.changes import Action, Change, Changes, Place, ReadChanges, ScanChanges, Writing
from dfslib.wire.paths import is_at_or_below

_WAIT_S: Final = 1.0
"""A request waits no longer, because the results of the session's later requests are kept until it is answered."""
_CLOSES_S: Final = 0.1
"""How often a waiting request checks its unclosed files."""
_PROBES_MAX: Final = 16
"""The most unclosed files whose writers are probed after a request has waited in vain."""
_PAGE: Final = 200
"""Events or entries read at once: a few milliseconds."""
_LINKS_MAX: Final = 4
"""A close is reported for this many names of a file."""


class ChangeRequests:
    def __init__(self, feed: Feed, engine: MetadataEngine, sharing: Sharing, wall_ns: Callable[[], int]) -> None:
        self._feed = feed
        self._engine = engine
        self._sharing = sharing
        self._wall_ns = wall_ns

    async def read(self, session: Session, seq: int, request: ReadChanges) -> Changes:
        """See `ReadChanges`. Raises Unavailable if the feed cannot run, or InvalidArgument."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + _WAIT_S
        with self._feed.watching():
            await self._feed.begin()
            position = parse_position(request.position) if request.position else None
            if position is None or not position.is_of(self._engine.history):
                return self._gap()
            place, checked_s = position.place, -_CLOSES_S
            while True:
                news = self._feed.news
                if (page := self._feed.read(place, _PAGE)) is None:
                    return self._gap()
                place, now_s = page.until, loop.time()
                events = [event for _, event in page.events]
                is_last = now_s >= deadline_s or self._feed.stopping
                if events or is_last or now_s >= checked_s + _CLOSES_S:
                    checked_s = now_s
                    answer = self._engine.read(partial(self._describe, session, request, events, place))
                    if answer.changes or is_last:
                        break
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(
                        min(deadline_s, now_s + (_CLOSES_S if request.unclosed else _WAIT_S))
                    ):
                        await (asyncio.sleep(0) if events else news.wait())
        if not answer.changes:  # a reader on the writer's host keeps a closed file in the table
            with suppress(TimeoutError):
                async with asyncio.timeout(_CLOSES_S):
                    await self._sharing.probe_writers(session, answer.unclosed[:_PROBES_MAX])
        return answer

    async def scan(self, session: Session, seq: int, request: ScanChanges) -> Changes:
        """See `ScanChanges`."""
        return self._engine.read(lambda txn: _View(txn, session, request.root, self._sharing).scan(request))

    def _gap(self) -> Changes:
        return Changes(position=self._position(self._feed.now()), is_gap=True, until_ns=self._wall_ns())

    def _position(self, place: EventCursor) -> str:
        return str(position_of(place, self._engine.history))

    def _describe(
        self, session: Session, request: ReadChanges, events: Sequence[Event], until: EventCursor, txn: ReadTxn
    ) -> Changes:
        view = _View(txn, session, request.root, self._sharing)
        changes = [change for event in events if event.session != session.id for change in view.changes(event)]
        is_current = until >= self._feed.now()
        whole = {change.ino for change in changes if change.writing is Writing.WHOLE}
        unclosed = []
        for ino in request.unclosed:
            found = list(view.closes(ino))
            # Otherwise a close could precede the creation or the move that gave the file its name.
            if found and (len(events) == _PAGE or found[0].writing is Writing.OPEN):
                unclosed.append(ino)
            elif ino not in whole:
                changes += [one for one in found if one.writing is Writing.WHOLE]
        now_ns = self._wall_ns()
        first_ns, last_ns = (events[0].time_ns, events[-1].time_ns) if events else (now_ns, now_ns)
        return Changes(
            changes, view.paths, self._position(until),
            until_ns=now_ns if is_current else last_ns if changes and events else 0,
            oldest_s=max(0, now_ns - first_ns) / 1e9 if changes else 0.0,
            newest_s=max(0, now_ns - last_ns) / 1e9 if changes else 0.0,
            unclosed=unclosed,
        )  # fmt: skip


class _View:
    """Describes changes as one session may see them in the snapshot `txn`, below the directory `root`."""

    def __init__(self, txn: ReadTxn, session: Session, root: InodeId, sharing: Sharing) -> None:
        self._txn = txn
        self._session = session
        self._who = session.who
        self._sharing = sharing
        self._top = path_of(txn, root)
        self._found: dict[InodeId, bytes | None] = {}
        self.paths: Final[dict[InodeId, bytes]] = {}
        """The directories of the places that have been returned."""

    def changes(self, event: Event) -> Iterator[Change]:
        ino, kind = event.ino, event.type
        here = self._place_then(event.parent, event.path)
        before = None if event.old_path is None else self._place_then(event.old_parent, event.old_path)
        if event.lost is not None and self._is_gone(event, event.lost, here):
            name = Place(InodeId(0), event.path.rpartition(b"/")[2])
            yield Change(Action.GONE, event.lost.ino, event.lost.type, old=name, attr=event.lost)
        if event.kind is Kind.MOVED and (before or here):
            yield Change(Action.MOVED, ino, kind, before, here)
        if event.kind is Kind.EXCHANGED and before and (other := records.find_attr(self._txn, before.current)):
            yield Change(Action.MOVED, other.ino, other.type, new=before)
        if here is None:
            return
        if event.kind is Kind.DELETED:
            yield Change(Action.DELETED, ino, kind, old=here)
        elif event.kind is Kind.CREATED:
            yield Change(Action.CREATED, ino, kind, new=here, writing=self._writing_after(event, here))
        elif event.kind is Kind.EXCHANGED:
            yield Change(Action.MOVED, ino, kind, new=here)
        elif event.is_written:
            yield Change(Action.WRITTEN, ino, kind, new=here, writing=self._writing_after(event, here))
        elif event.kind is Kind.CHANGED:
            yield Change(Action.ATTRIBUTES, ino, kind, new=here)

    def closes(self, ino: InodeId) -> Iterator[Change]:
        """Yield the state of a file's content, for each of its names."""
        for directory, name in islice(records.scan_names(self._txn, ino), _LINKS_MAX):
            if (place := self._place(directory, name)) is not None:
                yield Change(Action.WRITTEN, ino, FileType.FILE, new=place, writing=self._writing(ino, place))

    def scan(self, request: ScanChanges) -> Changes:
        directory, since_ns = request.directory, request.since_ns
        attr = records.find_attr(self._txn, directory)
        if attr is None or not attr.is_dir or (path := self._path(directory)) is None:
            return Changes()
        self.paths[directory] = path
        if request.known:
            places = [place for name in request.known if (place := self._place(directory, name)) and not place.current]
            return Changes([Change(Action.DELETED, InodeId(0), FileType.FILE, old=one) for one in places], self.paths)
        entries = list(islice(records.scan_entries(self._txn, directory, request.after), _PAGE))
        changes = [
            change
            for entry in entries
            if entry.attr.ctime_ns >= since_ns
            for change in self._guess(Place(directory, entry.name, entry.attr.ino), entry.attr, since_ns)
        ]
        after = entries[-1].name if len(entries) == _PAGE else b""
        return Changes(changes, self.paths, after=after, has_changed=attr.ctime_ns >= since_ns)

    def _guess(self, place: Place, attr: Attr, since_ns: int) -> Iterator[Change]:
        """Yield what may have happened to an entry whose ctime is recent."""
        is_file = attr.type is FileType.FILE
        writing = self._writing(attr.ino, place) if is_file else Writing.SUPERSEDED
        if attr.btime_ns >= since_ns:
            yield Change(Action.CREATED, attr.ino, attr.type, new=place, writing=writing)
            return
        if attr.ctime_ns != attr.mtime_ns:
            yield Change(Action.MOVED, attr.ino, attr.type, new=place)
        if is_file:
            yield Change(Action.WRITTEN, attr.ino, attr.type, new=place, writing=writing)

    def _writing_after(self, event: Event, place: Place) -> Writing:
        if event.type is not FileType.FILE:
            return Writing.SUPERSEDED
        attr = records.find_attr(self._txn, event.ino)
        if attr is not None and attr.nlink and attr.version != event.version:
            return Writing.SUPERSEDED
        if place.current not in (0, event.ino) and self._writing(place.current, place) is not Writing.WHOLE:
            return Writing.SUPERSEDED  # a watcher would open that file
        return self._writing(event.ino, place, is_from_mount=bool(event.session))

    def _writing(self, ino: InodeId, place: Place, *, is_from_mount: bool = True) -> Writing:
        sharing = self._sharing
        if sharing.is_written_by_others(self._session, ino) or (place.directory, place.name) in sharing.creating:
            return Writing.OPEN
        if is_from_mount and not sharing.is_complete:
            return Writing.OPEN
        return Writing.SUPERSEDED if sharing.is_cut_short(ino) else Writing.WHOLE

    def _is_gone(self, event: Event, lost: Attr, here: Place | None) -> bool:
        """Return whether the inode that lost a name has no other, and the session may know of it."""
        if here is None:  # its directory may be gone too, and with it the permissions that a user would need
            is_inside = self._top is not None and is_at_or_below(event.path, self._top)
            if self._who.user is not None or not is_inside or not self._is_in_scope(event.path.rpartition(b"/")[0]):
                return False
        return next(records.scan_names(self._txn, lost.ino), None) is None

    def _place_then(self, directory: InodeId, path: bytes) -> Place | None:
        """Return the place of an event's path, if the session's scope had it then and has its directory now."""
        above, _, name = path.rpartition(b"/")
        return self._place(directory, name) if directory and self._is_in_scope(above) else None

    def _place(self, directory: InodeId, name: bytes) -> Place | None:
        if (path := self._path(directory)) is None:
            return None
        self.paths[directory] = path
        dentry = records.get_dentry(self._txn, directory, name)
        return Place(directory, name, InodeId(0) if dentry is None else dentry.ino)

    def _path(self, directory: InodeId) -> bytes | None:
        """Return the directory's path below the root, or None unless it is there and the session may list it."""
        if directory not in self._found:
            top, path = self._top, path_of(self._txn, directory)
            self._found[directory] = None
            if top is None or path is None or not is_at_or_below(path, top) or len(path) > PATH_MAX:
                return None
            if self._is_in_scope(path) and may_list(self._txn, self._who, path):
                self._found[directory] = path[len(top) :]
        return self._found[directory]

    def _is_in_scope(self, path: bytes) -> bool:
        return not self._who.scope.is_limited or self._who.scope.contains(path.split(b"/")[1:])
