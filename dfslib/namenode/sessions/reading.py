"""What a mount asks without changing anything, answered in the step in which it was asked.

What is answered is noted as cached by the session in the same step. So a change that the snapshot does not have yet is
pushed, before the answer or behind it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from dfslib.errors import AccessDenied, InputOutput, NoAttribute, NotFound
from dfslib.model import Attr, BlockId, Entry, Extent, FileType, InodeId
from dfslib.namenode.access.entries import Entries
from dfslib.namenode.access.permissions import SEARCH, WRITE, may, may_read_open_file, require
from dfslib.namenode.health.status import ClusterStatus
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.deferred import mask_data
from dfslib.namenode.operations.operation import Query
from dfslib.namenode.operations.places import ByNumber, Named
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.queries import (
    FindUsable,
    GetAttr,
    ListXattrs,
    OpenFile,
    Page,
    ReadDeferred,
    ReadDirectory,
    ReadFiles,
    ReadLayout,
    locate_blocks,
)
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.steps import EXTENTS, LIMITS, Steps
from dfslib.namenode.sessions.long_layouts import LayoutStep, LongLayout
from dfslib.namenode.sessions.session import Session
from dfslib.wire import session as wire

T = TypeVar("T")

_ANSWER_BYTES: Final = wire.FRAME_MAX - 1024
"""For what grows in an answer; the rest of a frame is for the numbers around it. A longer one ends the connection."""
_ENTRIES_MAX: Final = 512
_EXTENTS_WITH_OPEN: Final = 64
_READ_AHEAD: Final = 1 << 20
"""Files up to this size are opened one after the other; what is larger is worth a question."""
_DEFERRED_WITH_LOOKUP: Final = 12 << 10
"""Who looks a file up may never open it."""
_SMALL_FILE: Final = 256 << 20
"""Of larger ones the extents are not even counted at open."""


def _is_small_file(attr: Attr) -> bool:
    return attr.type is FileType.FILE and attr.size <= _READ_AHEAD


class Reading:
    def __init__(
        self, service: Service, entries: Entries, steps: Steps, status: ClusterStatus,
        part: Callable[[BlockId, int, int], str] = lambda block, start, end: "",
        export: Callable[[InodeId, Principal], str] = lambda ino, who: "",
    ) -> None:  # fmt: skip
        """`part` gives the pass for some bytes of a block, to mounts that are bound to a directory. `export`: where the
        files of an export are."""
        self._export = export
        self._service = service
        self._entries = entries
        self._steps = steps
        self._status = status
        self._part = part

    def _look(self, session: Session, query: Query[T]) -> T:
        return self._service.look(query, session.looking)

    def require(self, session: Session, ino: InodeId) -> None:
        """Raises what keeps the session from using the inode."""
        if session.who.is_bound:
            self._look(session, FindUsable(ByNumber(ino)))

    def has(self, session: Session, ino: InodeId) -> bool:
        """Whether the session may use the inode."""
        try:
            self.require(session, ino)
        except (AccessDenied, NotFound):
            return False
        return True

    def require_openable(self, session: Session, ino: InodeId) -> None:
        """As `require`; and AccessDenied where the session has not opened it, and its user may not."""
        if session.who.is_bound:
            user, attr = session.who.user, self._look(session, FindUsable(ByNumber(ino)))
            if not (session.opens[ino] or may_read_open_file(user, attr) or may(user, attr, WRITE)):
                raise AccessDenied

    def may_open(self, session: Session, ino: InodeId) -> bool:
        """As `require_openable` finds it."""
        try:
            self.require_openable(session, ino)
        except (AccessDenied, NotFound):
            return False
        return True

    def leads_to(self, session: Session, name: Named) -> list[InodeId]:
        """The inode that has this name, if there is one."""
        with suppress(NotFound):
            return [self._look(session, GetAttr(name)).ino]
        return []

    def learn_names(self, session: Session, *names: tuple[InodeId, bytes]) -> None:
        """The session has made them lead elsewhere, and does not ask where."""
        for parent, name in names if session.who.is_bound else ():
            with suppress(NotFound):
                session.learn(parent, name, self._look(session, GetAttr(Named(parent, name))).ino)

    def lookup(self, session: Session, request: wire.Lookup) -> wire.Attributes:
        session.asks(request.parent, request.name)
        attr = self._look(session, GetAttr(Named(request.parent, request.name)))
        session.inodes.add(attr.ino)
        session.learn(request.parent, request.name, attr.ino)
        if request.file and session.may_rely and _is_small_file(attr):
            found = self._look(session, ReadFiles([attr.ino], _EXTENTS_WITH_OPEN, _DEFERRED_WITH_LOOKUP))
            for extents, where in found.values():
                return wire.Attributes(attr, extents=extents, holders=where.holders, deferred=where.deferred)
        return wire.Attributes(attr)

    def get_attr(self, session: Session, request: wire.GetAttr) -> wire.Attributes:
        attr = self._look(session, GetAttr(ByNumber(request.ino)))
        session.inodes.add(attr.ino)
        return wire.Attributes(attr)

    def read_directory(self, session: Session, request: wire.ReadDirectory) -> wire.Entries:
        limit = max(1, min(request.limit, _ENTRIES_MAX))
        page = self._look(session, ReadDirectory(request.ino, request.after, limit))
        if session.who.path and (leading := self._entries.ancestor_entries(request.ino, session.who)) is not None:
            page = Page([entry for entry in leading if entry.name > request.after], more=False)
        session.lists(request.ino)
        session.inodes.update(entry.attr.ino for entry in page.entries)
        for entry in page.entries if session.who.is_bound else ():
            session.learn(request.ino, entry.name, entry.attr.ino)
        return wire.Entries(*page, self._files(session, page.entries) if request.files and session.may_rely else {})

    def _files(self, session: Session, entries: Sequence[Entry]) -> dict[InodeId, wire.Content]:
        """Where the bytes of those are that are small files, as far as that fits into a frame with the entries."""
        small = [one.attr.ino for one in entries if _is_small_file(one.attr)]
        found = self._look(session, ReadFiles(small, _EXTENTS_WITH_OPEN))
        files: dict[InodeId, wire.Content] = {}
        room_bytes = _ANSWER_BYTES - len(wire.encode(entries))
        for ino, (extents, where) in found.items():
            content = wire.Content(extents, *where)
            room_bytes -= len(wire.encode({ino: content}))
            if room_bytes < 0:
                break
            files[ino] = content
        return files

    def layout(self, session: Session, request: wire.GetLayout) -> wire.Layout | None:
        """None where it is long: `long_layout` tells it."""
        attr, extents, where = self._look(session, ReadLayout(request.ino, request.start, request.end, EXTENTS))
        session.inodes.add(attr.ino)
        if extents is None:
            return None
        deferred, passes = self._narrowed(session, attr, extents, where.deferred)
        answer = wire.Layout(attr.version, attr.size, extents, where.holders, deferred, passes)
        return answer if len(wire.encode(answer)) <= _ANSWER_BYTES else None  # blocks may have many holders

    def _narrowed(
        self, session: Session, attr: Attr, extents: Sequence[Extent], deferred: dict[BlockId, bytes]
    ) -> tuple[dict[BlockId, bytes], list[str]]:
        """What a session is told with a file's extents: of deferred blocks, and as passes for the others. Files of
        others may lie in the same blocks. Who may only write it learns where its bytes are, and none of them."""
        if not session.who.is_bound:
            return deferred, []
        if not may_read_open_file(session.who.user, attr):
            return dict.fromkeys(deferred, b""), [""] * len(extents)
        seen = {block: data and mask_data(data, block, extents) for block, data in deferred.items()}
        return seen, [
            "" if one.block in deferred else self._part(one.block, one.block_offset, one.block_offset + one.length)
            for one in extents
        ]

    async def long_layout(self, session: Session, request: wire.GetLayout) -> wire.Layout:
        """In steps, as far as it fits into a frame. What changes behind the last one is told to the session.

        Raises InputOutput where that is not all, and the mount would take the rest for a hole.
        """
        span = range(request.start, request.end)

        def told(txn: ReadTxn, some: list[Extent]) -> LayoutStep:
            where = locate_blocks(txn, some, deferred_bytes_max=0)
            _, passes = self._narrowed(session, records.get_attr(txn, request.ino), some, where.deferred)
            return LayoutStep(some, where, passes)

        for limit in LIMITS:
            layout = LongLayout(_ANSWER_BYTES)
            found = await self._steps.read_layout(
                request.ino, span, told, min(limit, layout.too_many), wants_more=layout.take
            )
            if found is not None:
                break
        assert found is not None
        session.inodes.add(request.ino)
        answer = layout.answer(found[0])
        if answer.cut_at is not None and not request.may_cut:
            raise InputOutput("this part of the file has too many extents for one answer; a newer mount reads it")
        return answer

    def file(self, session: Session, ino: InodeId) -> wire.Attributes:
        """A file that is opened, with its extents where they are few. Raises NotFound where it has no name, and was
        not open here."""
        kept = session.opens[ino] > 1 or session.recovering  # this open counts already
        attr, extents, where = self._look(session, OpenFile(ino, kept, _SMALL_FILE, _EXTENTS_WITH_OPEN))
        session.inodes.add(ino)
        deferred, passes = self._narrowed(session, attr, extents or (), where.deferred)
        return wire.Attributes(attr, extents=extents, holders=where.holders, deferred=deferred, passes=passes)

    def read_deferred(self, session: Session, request: wire.ReadDeferred) -> wire.Value:
        part_of = request.ino if session.who.is_bound else None
        if part_of is not None and not may_read_open_file(
            session.who.user, self._look(session, FindUsable(ByNumber(part_of)))
        ):
            raise AccessDenied
        return wire.Value(self._look(session, ReadDeferred(request.block, part_of, range(request.start, request.end))))

    def get_xattr(self, session: Session, request: wire.GetXattr) -> wire.Value:
        found = self._look(session, ListXattrs(ByNumber(request.ino)))
        if request.name not in found:
            raise NoAttribute
        return wire.Value(found[request.name])

    def list_xattrs(self, session: Session, request: wire.ListXattrs) -> wire.Names:
        return wire.Names(list(self._look(session, ListXattrs(ByNumber(request.ino)))))

    def get_export(self, session: Session, request: wire.GetExport) -> wire.Exporter:
        require(session.who.user, self._look(session, FindUsable(ByNumber(request.ino))), SEARCH)
        return wire.Exporter(self._export(request.ino, session.who))

    def space(self) -> wire.SpaceAnswer:
        df = self._status.df()
        return wire.SpaceAnswer(df.bytes + df.available, df.available, df.files + df.directories)
