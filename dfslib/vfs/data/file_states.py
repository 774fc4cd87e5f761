"""What is known of the files that are open in this mount, as answers, commits and others' changes come.

It opens, closes, reads and writes none of them (data/open_files.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.vfs.cache.file import File
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.tree import KnownTree
from dfslib.vfs.data.atimes import Accesses
from dfslib.vfs.data.writer import Writer
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire


class FileStates:
    """`files`, `writers`: those of OpenFiles, which alone adds and removes some."""

    def __init__(
        self, session: SessionClient, files: Mapping[InodeId, File], writers: Mapping[InodeId, Writer],
        invalidations: Invalidations, tree: KnownTree, kernel: KernelCache, clock: Clock,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._writers = writers
        self._invalidations = invalidations
        self._tree = tree
        self._kernel = kernel
        self.accesses: Final = Accesses(session, clock, files, invalidations, tree, self.attributes_changed)

    def present(self, attr: Attr) -> Attr:
        """The namenode's attributes with what was written here and is not committed."""
        attr = self.accesses.present(attr)
        writer = self._writers.get(attr.ino)
        if writer is None or writer.idle:
            return attr
        mtime_ns = writer.mtime_ns
        return replace(
            attr,
            mode=attr.unprivileged_mode if writer.kills_privileges else attr.mode,
            size=max(attr.size, writer.size),
            allocated=min(max(attr.size, writer.size), attr.allocated + writer.pending_bytes),  # tar -S believes a 0
            mtime_ns=mtime_ns or attr.mtime_ns,
            ctime_ns=max(attr.ctime_ns, mtime_ns),
        )

    def known(self, ino: InodeId) -> Attr | None:
        """The attributes of an open file, if nobody has changed them since."""
        file = self._files.get(ino)
        return self.present(file.attr) if file is not None and file.fresh else None

    def unsure_of_size(self, ino: InodeId) -> Writer | None:
        """Its writer, where only the answer to a commit can tell whether the known size has an append of this mount."""
        writer = self._writers.get(ino)
        return writer if writer is not None and writer.may_be_in(writer.file.attr.version) else None

    def latest(self, attr: Attr) -> Attr:
        """These from an answer that was just learned, or those that have overtaken them where the file is open."""
        file = self._files.get(attr.ino)
        return file.attr if file is not None and file.attr.version > attr.version else attr

    def learn(self, attr: Attr, mark: int) -> None:
        """The namenode told these; the mark was taken before it was asked."""
        if (file := self._files.get(attr.ino)) is not None:
            self._learn(file, attr, mark)

    def _learn(self, file: File, attr: Attr, mark: int) -> None:
        if attr.version != file.attr.version:
            self._doubt_content(file)  # in both cases: no later answer would tell that they are of another version
        file.learn(attr, mark, fresh=not self._invalidations.has_changed(file.ino, mark))
        if (writer := self._writers.get(file.ino)) is not None:
            writer.follow_end()

    def changed_here(self, attr: Attr, mark: int) -> None:
        """This mount changed the content (not by a commit), and the answer said this."""
        ino = attr.ino
        fresh = not self._invalidations.has_changed(ino, mark)
        self._invalidations.changed(ino)
        if (file := self._files.get(ino)) is not None:
            if not file.watched:
                self._doubt_content(file)
            file.learn(attr, mark, fresh=fresh)
            file.layouts.forget()
        if (writer := self._writers.get(ino)) is not None:
            writer.follow_end()
        if fresh:
            self._tree.learn(attr)
            self._kernel.changed_here(ino, attr.version)

    def committed(self, file: File, answer: wire.Attributes, mark: int) -> None:
        """A batch of writes is part of the file now; the mark was taken before the namenode was first asked. Layouts
        are the writer's to bring up to date."""
        has_changed = self._invalidations.has_changed(file.ino, mark)
        if has_changed:  # what is known by now may be from behind the commit
            file.fresh = False
            file.layouts.forget()
        if file.is_overtaken(answer.attr.version, mark):  # reads have had the batch's bytes over those of later changes
            self.content_is_off(file)
        self._invalidations.changed(file.ino)
        if answer.attr.ctime_ns < file.attr.ctime_ns:  # it is that of the write now, and `present` has shown the later
            self._kernel.drop_attributes(file.ino)
        file.learn(answer.attr, mark, fresh=file.fresh)
        if file.fresh:
            self._tree.learn(answer.attr)
        if not file.watched:  # the version may have content of others, too
            self._doubt_content(file)
            file.watched = not has_changed  # a change behind the commit was the last that the namenode tells of
        self._kernel.changed_here(file.ino, answer.attr.version)

    def content_is_off(self, file: File) -> None:
        """What the kernel has of the content is not what it is."""
        self._kernel.drop_inode(file.ino)

    def attributes_changed(self, ino: InodeId) -> None:
        """What is known of them is not right any more."""
        if (file := self._files.get(ino)) is not None:
            file.fresh = file.watched = False

    def content_changed(self, ino: InodeId) -> None:
        """By others: nor is what is known of the content."""
        self.attributes_changed(ino)
        if (file := self._files.get(ino)) is not None:
            self._doubt_content(file)

    def _doubt_content(self, file: File) -> None:
        """Others may have written it: neither where its bytes lie is known, nor whether they are on disks."""
        file.layouts.forget()
        file.committed_unsynced()

    def names_changed_here(self) -> None:
        """Link counts may be others."""
        for file in self._files.values():
            file.fresh = False

    def everything_changed(self) -> None:
        for file in self._files.values():
            file.fresh = file.watched = False
            self._doubt_content(file)
            self._kernel.doubt_end(file.ino)

    async def refresh(self, file: File) -> None:
        while not file.fresh:
            mark = self._invalidations.now()
            answer = await self._session.call(wire.GetAttr(file.ino))
            assert isinstance(answer, wire.Attributes)
            self._learn(file, answer.attr, mark)
            if file.attr.version == answer.attr.version:  # else what has overtaken it may be from before a restore
                return
