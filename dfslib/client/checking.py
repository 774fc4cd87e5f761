"""Verify files by reading every replica of their blocks. Each datanode checks the bytes against their checksums.

This module changes nothing. A datanode that finds damage reports it to the namenode, which replaces the replica.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from dfslib.client.operations import Operations
from dfslib.client.results import FileInfo
from dfslib.client.transport import HttpRequest, NoAnswer, error_of, read_all, read_some
from dfslib.errors import DfsError, NotFound
from dfslib.model import BlockId, InodeId, format_block
from dfslib.security.access_tokens import READ_LASTS_S
from dfslib.wire import messages, routes
from dfslib.wire.stripes import LocatedStripe

_PIECE_BYTES: Final = 1 << 20
_CHANGES_MAX: Final = 5
"""Attempts before giving up on a file that changes faster than it can be read."""


@dataclass(frozen=True, slots=True)
class Copies:
    """The result of verifying a file's replicas. `copies` is the lowest number of good replicas among its blocks.

    An erasure-coded block counts as one replica, plus one for each further shard that its stripe could lose.
    """

    blocks: int
    copies: int
    bytes: int
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class _Block:
    copies: int
    bytes: int
    problems: tuple[str, ...]
    sums: frozenset[str] = frozenset()


def _ids(where: messages.CopiesBody) -> list[int]:
    return [one.block for one in where.blocks]


class Checker:
    """Verifies files, reading a block that several files share only once. Thread-safe."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._transport = operations.transport
        self._known: dict[BlockId, _Block] = {}
        self._lock = threading.Lock()

    def check(self, path: str, info: FileInfo) -> Copies:
        """Read all replicas of the file at `path`, whose attributes were `info` when it was listed.

        Raises OSError if the file no longer exists or keeps changing.
        """
        for _ in range(_CHANGES_MAX):
            where = self._copies(path, info)
            plain = [one for one in where.blocks if one.stripe is None]
            stripes = {one.stripe.stripe.id: one.stripe for one in where.blocks if one.stripe is not None}
            token = self._renewing(where.reading, path, info)
            found = [self._block(BlockId(one.block), one.urls, token) for one in plain]
            found += [self._stripe(one, token) for one in stripes.values()]
            if not any(block.problems for block in found):
                break
            now = self._operations.attributes(path, follow=False)
            if now.etag == info.etag and _ids(self._copies(path, now)) == _ids(where):  # else its bytes have moved
                break
            info = now  # the old version's blocks may have been deleted meanwhile
        else:
            raise OSError(errno.EBUSY, "not checked because it keeps changing", path)
        return Copies(
            blocks=len(found),
            copies=min((block.copies for block in found), default=0),
            bytes=sum(block.bytes for block in found),
            problems=tuple(problem for block in found for problem in block.problems),
        )

    def _copies(self, path: str, info: FileInfo) -> messages.CopiesBody:
        answer = self._transport.send(HttpRequest("GET", routes.copies(InodeId(info.ino)), filename=path))
        return self._transport.decode(answer, messages.CopiesBody)

    def _renewing(self, first: str, path: str, info: FileInfo) -> Callable[[], str]:
        """Return a function that returns a valid access token. Reading a large file outlasts the `first`."""
        clock = self._transport.timing.clock
        token, since_s = first, clock()

        def current() -> str:
            nonlocal token, since_s
            if clock() - since_s > READ_LASTS_S / 2:
                token, since_s = self._copies(path, info).reading, clock()
            return token

        return current

    def _stripe(self, located: LocatedStripe, access_token: Callable[[], str]) -> _Block:
        """Read every shard of a stripe, including the parity."""
        stripe = located.stripe
        problems: list[str] = []
        good = size = 0
        for shard, urls, checksum in zip(stripe.shards, located.urls, stripe.sums, strict=True):
            found, expected = self._block(shard, urls, access_token), f"{checksum:08x}"
            problems += (f"{problem} (a shard of a {stripe.scheme} stripe)" for problem in found.problems)
            if found.sums - {expected}:
                problems.append(f"block {format_block(shard)} does not have the checksum that its stripe records")
            good += expected in found.sums
            size += found.bytes
        return _Block(max(0, good - stripe.data + 1), size, tuple(problems))

    def _block(self, block: BlockId, urls: Sequence[str], access_token: Callable[[], str]) -> _Block:
        with self._lock:
            known = self._known.get(block)
        if known is None:
            known = self._read_copies(block, urls, access_token)
            with self._lock:
                self._known[block] = known
        return known

    def _read_copies(self, block: BlockId, urls: Sequence[str], access_token: Callable[[], str]) -> _Block:
        name = f"block {format_block(block)}"
        problems = [] if urls else [f"{name} is not on any reachable datanode"]
        sums: set[str] = set()
        copies = size = 0
        for url in urls:
            try:
                checksum, length = self._read(f"{url.rstrip('/')}{routes.block(block)}?local=true", access_token())
            except (NoAnswer, DfsError) as error:
                reason = "has no good copy" if isinstance(error, NotFound) else f"cannot be read: {error}"
                problems.append(f"{name} at {url} {reason}")
                continue
            sums.add(checksum)
            copies += 1
            size += length
        if len(sums) > 1:
            problems.append(f"{name} has copies that differ")
        return _Block(copies, size, tuple(problems), frozenset(sums))

    def _read(self, url: str, access_token: str) -> tuple[str, int]:
        """Read one replica, using an access token, and return its checksum and size."""
        response = self._transport.stream("GET", url, {routes.HEADER_PASS: access_token})
        try:
            if response.status_code != 200:
                raise error_of(response, read_all(response, url), url)
            length = 0
            while piece := read_some(response, url, _PIECE_BYTES):
                length += len(piece)
        finally:
            response.close()
        if str(length) != response.headers.get("Content-Length"):  # the datanode stops at the first corrupt byte
            raise NotFound
        return response.headers.get(routes.HEADER_CRC32C, ""), length
