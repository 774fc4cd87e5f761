"""Every copy of a file's blocks is read, each at the datanode that has it, which checks all bytes against their sums.

What a datanode finds damaged it tells the namenode, which has it replaced. Changes nothing itself.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import urllib3.exceptions

from dfslib.client.operations import Operations
from dfslib.client.results import FileInfo
from dfslib.client.transport import HttpRequest, NoAnswer, error_of, failure_of, read_all
from dfslib.errors import DfsError, NotFound
from dfslib.model import BlockId, InodeId, format_block
from dfslib.wire import messages, routes

_PIECE_BYTES: Final = 1 << 20
_CHANGES_MAX: Final = 5
"""A file that changes faster than it is read is not checked."""


@dataclass(frozen=True, slots=True)
class Copies:
    """`blocks` of a file, the fewest good copies that any of them has, and what is wrong, a line each."""

    blocks: int
    copies: int
    bytes: int
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class _Block:
    copies: int
    bytes: int
    problems: tuple[str, ...]


class Checker:
    """Reads a block once, in however many files it is. May be used by several threads."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._transport = operations.transport
        self._known: dict[BlockId, _Block] = {}
        self._lock = threading.Lock()

    def check(self, path: str, info: FileInfo) -> Copies:
        """`info`: what `path` was when it was listed. Raises OSError where the file is gone or changes all the time."""
        for _ in range(_CHANGES_MAX):
            where = self._copies(path, info)
            found = [self._block(BlockId(one.block), one.urls, where.reading) for one in where.blocks]
            if not any(block.problems for block in found):
                break
            now = self._operations.attributes(path, follow=False)
            if now.etag == info.etag:
                break
            info = now  # its blocks may have been given up meanwhile
        else:
            raise OSError(errno.EBUSY, "not checked, it changes all the time", path)
        return Copies(
            blocks=len(found),
            copies=min((block.copies for block in found), default=0),
            bytes=sum(block.bytes for block in found),
            problems=tuple(problem for block in found for problem in block.problems),
        )

    def _copies(self, path: str, info: FileInfo) -> messages.CopiesBody:
        answer = self._transport.send(HttpRequest("GET", routes.copies(InodeId(info.ino)), filename=path))
        return self._transport.decode(answer, messages.CopiesBody)

    def _block(self, block: BlockId, urls: Sequence[str], shown: str) -> _Block:
        with self._lock:
            known = self._known.get(block)
        if known is None:
            known = self._read_copies(block, urls, shown)
            with self._lock:
                self._known[block] = known
        return known

    def _read_copies(self, block: BlockId, urls: Sequence[str], shown: str) -> _Block:
        name = f"block {format_block(block)}"
        problems = [] if urls else [f"{name} is on no datanode that can be asked"]
        sums: set[str] = set()
        copies = size = 0
        for url in urls:
            try:
                checksum, length = self._read(f"{url.rstrip('/')}{routes.block(block)}?local=true", shown)
            except (NoAnswer, DfsError) as error:
                reason = "has no good copy" if isinstance(error, NotFound) else f"cannot be read: {error}"
                problems.append(f"{name} at {url} {reason}")
                continue
            sums.add(checksum)
            copies += 1
            size += length
        if len(sums) > 1:
            problems.append(f"{name} has copies that differ")
        return _Block(copies, size, tuple(problems))

    def _read(self, url: str, shown: str) -> tuple[str, int]:
        """The checksum and the size of one copy. `shown`: the pass for it."""
        response = self._transport.stream("GET", url, {routes.HEADER_PASS: shown})
        try:
            if response.status_code != 200:
                raise error_of(response, read_all(response, url), url)
            length = 0
            while piece := response.raw.read(_PIECE_BYTES, decode_content=False):
                length += len(piece)
        except (urllib3.exceptions.HTTPError, OSError) as error:
            raise failure_of(error, url) from error
        finally:
            response.close()
        if str(length) != response.headers.get("Content-Length"):  # so it ends at the first byte that is not right
            raise NotFound
        return response.headers.get(routes.HEADER_CRC32C, ""), length
