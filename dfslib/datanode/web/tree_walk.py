"""All that is below a directory, with the layouts of its files, as far as who asks may read it.

The tree changes meanwhile. A file's layout is asked for by its path, since only then does the namenode check who asks,
and counts only if it is of the inode that was listed. Else the name is listed again: no bytes get another file's mode
and owner, and a link that has taken a file's place is not followed.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final, NamedTuple

from dfslib.datanode.layouts import VersionLayout
from dfslib.datanode.namenode_client import NamenodeClient
from dfslib.errors import DfsError, NameTooLong, NotADirectory, NotFound, Stale, Unavailable
from dfslib.model import InodeId
from dfslib.wire.attributes import name_of_body
from dfslib.wire.entries import EntriesBody
from dfslib.wire.messages import AttrBody, BatchPart, LayoutBody
from dfslib.wire.paths import encode_path

_FRESH_S: Final = 2.0
"""So long the layouts that came together are used. A reader may take hours for a page, and the blocks of a file
that is replaced are deleted after DFS_GARBAGE_DELAY."""
_TRIES: Final = 20
"""For a name that leads to another file each time it is looked at."""


class Found(NamedTuple):
    entry: AttrBody
    layout: VersionLayout | None = None
    """Of a regular file."""


class TreeWalk:
    def __init__(self, namenode: NamenodeClient, root: bytes, within: bytes) -> None:
        """`within`: what bounds who asks (Principal.bounds)."""
        self._namenode = namenode
        self._root = root
        self._within = within

    async def first_page(self) -> EntriesBody:
        """Raises NotFound, NotADirectory, AccessDenied, Unavailable."""
        return await self._namenode.list_directory(self._root, b"", self._within)

    async def below(self, first: EntriesBody) -> AsyncIterator[tuple[bytes, Found]]:
        """Each entry with its path below the root, a directory before what is in it. Raises AccessDenied at the first
        that may not be read, Stale, Unavailable; in the end NotFound or Stale where the root has gone: all that was
        left then has been taken for removed."""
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
            raise Stale("the directory was moved")

    async def _pages(
        self, directory: bytes, after: bytes, first: EntriesBody | None = None
    ) -> AsyncIterator[tuple[bytes, list[AttrBody]]]:
        """Each with the name behind which it begins."""
        with suppress(NotFound, NotADirectory):  # removed or replaced meanwhile
            page = first or await self._namenode.list_directory(directory or b"/", after, self._within)
            while page.entries:
                yield after, page.entries
                if not page.more:
                    return
                after = _name(page.entries[-1])
                page = await self._namenode.list_directory(directory or b"/", after, self._within)

    async def _settled(self, directory: bytes, after: bytes, entries: list[AttrBody]) -> AsyncIterator[Found]:
        """Those of a page that are there still."""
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
        """The layouts of the files among them, by their names, with one request; not of all long ones."""
        names = [_name(entry) for entry in entries if entry.type == "file"]
        parts = [BatchPart(encode_path(directory + b"/" + name)) for name in names]
        try:
            return dict(zip(names, await self._namenode.layouts(parts, self._within), strict=True))
        except DfsError:  # one of them is refused, or their paths are too long: each is asked for alone
            return {}

    async def _as_it_is_now(self, directory: bytes, after: bytes, entry: AttrBody) -> Found | None:
        """What has the entry's name; None where nothing has. `after`: a name before it."""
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
        raise Stale("it is replaced faster than it can be read")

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
            if self._within:
                raise
            return await self._namenode.layout(InodeId(entry.ino), entry.version, path)  # he may read every file


def _name(entry: AttrBody) -> bytes:
    return name_of_body(entry).encode("utf-8", "surrogateescape")
