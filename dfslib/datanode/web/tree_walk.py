"""Walk a directory tree with the client's permissions, yielding entries and the layouts of files.

The tree may change during the walk. Layouts are requested by path, because only then does the namenode check
permissions, and are accepted only for the inode that was listed. Otherwise the name is listed again. So data is never
paired with another file's mode and owner, and a symlink that has replaced a file is not followed.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final, NamedTuple

from dfslib.datanode.layouts import VersionLayout
from dfslib.errors import DfsError, NameTooLong, NotADirectory, NotFound, Stale, Unavailable
from dfslib.model import InodeId
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.wire.attributes import name_of_body
from dfslib.wire.entries import EntriesBody
from dfslib.wire.messages import AttrBody, BatchPart, LayoutBody
from dfslib.wire.paths import encode_path

_FRESH_S: Final = 2.0
"""How long a batch of layouts is used. A client may take hours to read a page of files, and the blocks of a replaced
file are deleted after DFS_GARBAGE_DELAY.
"""
_TRIES: Final = 20
"""Attempts for a name that refers to a different file at each lookup."""


class Found(NamedTuple):
    entry: AttrBody
    layout: VersionLayout | None = None
    """Set for regular files."""


class TreeWalk:
    def __init__(self, namenode: NamenodeClient, root: bytes, within: bytes) -> None:
        """Prepare to walk a tree. `within` names the reader (namenode/access/aliases.py)."""
        self._namenode = namenode
        self._root = root
        self._within = within

    async def first_page(self) -> EntriesBody:
        """List the first page of the root. Raises NotFound, NotADirectory, AccessDenied or Unavailable."""
        return await self._namenode.list_directory(self._root, b"", self._within)

    async def below(self, first: EntriesBody) -> AsyncIterator[tuple[bytes, Found]]:
        """Yield each entry with its path relative to the root, directories before their contents.

        Raises AccessDenied at the first unreadable entry, Stale or Unavailable. At the end, raises NotFound or Stale if
        the root was removed or moved, since its remaining entries were then skipped as deleted.
        """
        root = self._root.rstrip(b"/")
        waiting = [root]
        while waiting:
            directory = waiting.pop()
            async for after, entries in self._pages(directory, b"", first if directory == root else None):
                async for found in self._settled(directory, after, entries):
                    path = directory + b"/" + _name(found.entry)
                    yield path[len(root) + 1 :], found
                    if found.entry.type == "directory":
                        waiting.append(path)
        if (await self.first_page()).ino != first.ino:
            raise Stale("the archive is incomplete because the directory was moved: download it again")

    async def _pages(
        self, directory: bytes, after: bytes, first: EntriesBody | None = None
    ) -> AsyncIterator[tuple[bytes, list[AttrBody]]]:
        """Yield each page of a directory listing, together with the name after which the page starts."""
        with suppress(NotFound, NotADirectory):  # removed or replaced meanwhile
            page = first or await self._namenode.list_directory(directory or b"/", after, self._within)
            while page.entries:
                yield after, page.entries
                if not page.more:
                    return
                after = _name(page.entries[-1])
                page = await self._namenode.list_directory(directory or b"/", after, self._within)

    async def _settled(self, directory: bytes, after: bytes, entries: list[AttrBody]) -> AsyncIterator[Found]:
        """Yield the entries of a page that still exist, with current layouts."""
        clock = asyncio.get_running_loop().time
        known: dict[bytes, LayoutBody | None] = {}
        fresh_until_s = -math.inf
        for index, entry in enumerate(entries):
            if entry.type == "file" and clock() >= fresh_until_s:
                known = await self._together(directory, entries[index:])
                fresh_until_s = clock() + _FRESH_S
            body = known.get(_name(entry))
            if body is not None and body.ino == entry.ino:
                yield Found(entry, VersionLayout(body))
            elif found := await self._as_it_is_now(directory, after, entry):
                yield found
            after = _name(entry)

    async def _together(self, directory: bytes, entries: list[AttrBody]) -> dict[bytes, LayoutBody | None]:
        """Fetch the layouts of the files among `entries` in one request, by name. Large layouts may be omitted."""
        names = [_name(entry) for entry in entries if entry.type == "file"]
        parts = [BatchPart(encode_path(directory + b"/" + name)) for name in names]
        try:
            return dict(zip(names, await self._namenode.layouts(parts, self._within), strict=True))
        except DfsError:  # one file was refused, or the paths are too long: fetch them one by one
            return {}

    async def _as_it_is_now(self, directory: bytes, after: bytes, entry: AttrBody) -> Found | None:
        """Return the current attributes and layout of a directory entry, or None if it has been deleted.

        If the file was replaced, list the directory again starting from `after`, a name that sorts before the entry.
        """
        name = _name(entry)
        for _ in range(_TRIES):
            if entry.type != "file":
                return Found(entry)
            refusal: DfsError | None = None
            try:
                body = await self._layout(directory + b"/" + name, entry)
                if body.ino == entry.ino:
                    return Found(entry, VersionLayout(body))
            except Unavailable:
                raise
            except DfsError as error:
                refusal = error
            again = await self._listed(directory, after, name)
            if again is None:
                return None
            if again.ino == entry.ino and refusal is not None and not isinstance(refusal, NotFound | Stale):
                raise refusal
            entry = again
        raise Stale("cannot archive a file that keeps being replaced: try again later")

    async def _listed(self, directory: bytes, after: bytes, name: bytes) -> AttrBody | None:
        async for _, entries in self._pages(directory, after):
            for entry in entries:
                if _name(entry) >= name:
                    return entry if _name(entry) == name else None
        return None

    async def _layout(self, path: bytes, entry: AttrBody) -> LayoutBody:
        try:
            return await self._namenode.layout_of(BatchPart(encode_path(path)), self._within)
        except NameTooLong:
            return await self._namenode.layout(InodeId(entry.ino), None, self._within + path)


def _name(entry: AttrBody) -> bytes:
    return name_of_body(entry).encode("utf-8", "surrogateescape")
