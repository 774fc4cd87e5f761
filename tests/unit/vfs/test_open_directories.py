"""Open directories: places of names stay what they are, whoever reads."""

from __future__ import annotations

import asyncio

import pytest

from dfslib.model import Attr, Entry, FileType, InodeId
from dfslib.vfs.cache.inodes import InodeCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.cache.open_directories import OpenDirectory

INO = InodeId(1)
OWN = Attr(INO, FileType.DIRECTORY, 0o755)
NAMES = [b"%03d" % number for number in range(200)]


async def fetch(ino: InodeId, after: bytes, limit: int) -> tuple[list[Entry], bool]:
    await asyncio.sleep(0)
    names = [name for name in NAMES if name > after]
    entries = [Entry(name, Attr(InodeId(2 + int(name)), FileType.FILE, 0o644)) for name in names[:limit]]
    return entries, len(names) > limit


def test_two_that_read_the_same_open_directory_each_see_every_name_once() -> None:
    async def listed(directory: OpenDirectory) -> list[bytes]:
        found: list[bytes] = []
        cookie = 0
        while entries := await directory.read(cookie, OWN):
            found += [entry.name for entry in entries]
            assert [entry.cookie for entry in entries] == list(range(cookie + 1, cookie + 1 + len(entries)))
            cookie = entries[-1].cookie
        return found

    async def run() -> None:
        directory = OpenDirectory(INO, fetch, LeaseTable(InodeCache()))
        whole = [b".", b"..", *NAMES]
        assert await listed(directory) == whole
        assert await asyncio.gather(*(listed(directory) for _ in range(3))) == [whole] * 3

    asyncio.run(run())


@pytest.mark.parametrize(
    ("forgotten", "cookie", "is_kept"), [(b"005", 12, True), (b"020", 12, False), (b"005", 0, False)]
)
def test_a_page_is_kept_unless_a_forgotten_name_would_be_given(forgotten: bytes, cookie: int, is_kept: bool) -> None:
    async def run() -> None:
        directory = OpenDirectory(INO, fetch, LeaseTable(InodeCache()))
        await directory.read(0, OWN)
        directory.forget(forgotten)
        assert (directory.find(cookie, OWN) is not None) == is_kept
        await directory.read(cookie, OWN)
        assert directory.find(cookie, OWN) is not None

    asyncio.run(run())
