"""Directory cookies that are valid on every handle, for the mount option `nfs`.

An NFS server opens a directory again for each part of a listing, and seeks to the cookie that its client sends. A
position would not do, because clients such as `rm -r` delete entries between the parts. So a cookie is a hash of the
name after which the listing continues. This is not the default because 32-bit programs cannot hold such an offset.
"""

from __future__ import annotations

from collections import OrderedDict
from hashlib import blake2b
from typing import Final

from dfslib.errors import InvalidArgument
from dfslib.model import Attr, InodeId
from dfslib.vfs.cache.open_directories import DOTS, Fetch, OpenDirectory
from dfslib.vfs.filesystem import DirectoryEntry

_REMEMBERED: Final = 65_536
"""About 15 MB of names. An older cookie costs a search of its directory, and fails if its entry is gone."""
_ANSWER: Final = 128
"""Entries hashed for one answer. No more fit into the page that the kernel usually asks for."""
_SEARCH_PAGE: Final = 2048


class StableCookies:
    def __init__(self, fetch: Fetch) -> None:
        self._fetch = fetch
        self._names: OrderedDict[int, bytes] = OrderedDict()
        """The names of the latest cookies. A cookie depends only on its name, so all directories share this."""

    async def read(self, directory: OpenDirectory, cookie: int, own: Attr) -> list[DirectoryEntry]:
        """Like `OpenDirectory.read`, with stable cookies. Raises InvalidArgument if the cookie's name is unknown."""
        if cookie <= DOTS:
            entries = await directory.read(cookie, own)
        else:
            name = self._names.get(cookie) or await self._search(directory.ino, cookie)
            entries = await directory.read_after(name, own)
        return [one if one.cookie <= DOTS else one._replace(cookie=self._issue(one.name)) for one in entries[:_ANSWER]]

    def _issue(self, name: bytes) -> int:
        cookie = _cookie_of(name)
        self._names[cookie] = name
        self._names.move_to_end(cookie)
        if len(self._names) > _REMEMBERED:
            self._names.popitem(last=False)
        return cookie

    async def _search(self, ino: InodeId, cookie: int) -> bytes:
        after, more = b"", True
        while more:
            entries, more = await self._fetch(ino, after, _SEARCH_PAGE)
            for entry in entries:
                if _cookie_of(entry.name) == cookie:
                    return entry.name
                after = entry.name
        raise InvalidArgument(f"the entry at directory offset {cookie} is gone: list the directory again")


def _cookie_of(name: bytes) -> int:
    """Return a number from 2**61 to 2**62: a valid offset that is far from the dots and from any end marker."""
    return int.from_bytes(blake2b(name, digest_size=8).digest()) >> 3 | 1 << 61
