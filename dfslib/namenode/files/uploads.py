"""The ids of unfinished uploads, and the expiry of those that clients have abandoned."""

from __future__ import annotations

import hashlib
import logging
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Final

from dfslib.errors import InvalidArgument
from dfslib.model import InodeId
from dfslib.namenode.operations.by_path.multipart import find_expired, find_target
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.tree.uploads import Upload, end_upload, scan_uploads

log = logging.getLogger("dfs.uploads")

IDLE_S: Final = 3600
"""An upload without a request for this long is dropped. Enough for a pipe that stalls or a laptop that changes
networks, and short enough that a killed client does not hold space for long."""
_ID: Final = re.compile(rb"(\d{1,18})-([0-9a-f]{32})")


def digest_of(secret: str, target: RequestPath) -> bytes:
    """Return the hash of an upload's secret and path, which the metadata stores instead of the secret."""
    return hashlib.sha256(secret.encode() + target.raw).digest()


def format_id(ino: InodeId, secret: str) -> str:
    return f"{ino}-{secret}"


def parse_id(text: bytes, target: RequestPath) -> Upload:
    """Parse the id of an upload to `target`. Raises InvalidArgument if it is malformed."""
    found = _ID.fullmatch(text)
    if found is None:
        raise InvalidArgument("parameter 'upload' must be the id that op=upload returned", target.text)
    return Upload(InodeId(int(found[1])), digest_of(found[2].decode(), target))


class Uploads:
    """Expires unfinished uploads that have been idle for too long.

    The times of last use are monotonic and kept in memory, so a new leader gives every upload the full timeout.
    """

    def __init__(self, engine: MetadataEngine, clock: Clock, chance: Random) -> None:
        self._engine = engine
        self._wall_ns, self._monotonic_s = clock
        self._chance = chance
        self._used_s: dict[InodeId, float] = {}
        self._receiving: Counter[InodeId] = Counter()

    def new_secret(self) -> str:
        """Return 32 random hexadecimal digits."""
        return self._chance.randbytes(16).hex()

    @contextmanager
    def using(self, ino: InodeId) -> Iterator[None]:
        """Keep an upload from expiring, and restart its idle time afterwards."""
        self._receiving[ino] += 1
        try:
            yield
        finally:
            self._receiving -= Counter([ino])
            self._used_s[ino] = self._monotonic_s()

    async def expire(self) -> None:
        """Drop the uploads that have been idle for IDLE_S. S3's multipart uploads are kept for a week instead."""
        now_s = self._monotonic_s()
        found = self._engine.read(lambda txn: [ino for ino in scan_uploads(txn) if find_target(txn, ino) is None])
        self._used_s = {ino: self._used_s.get(ino, now_s) for ino in found}
        for ino in list(self._used_s):
            if ino not in self._receiving and now_s - self._used_s[ino] >= IDLE_S:
                await self._engine.transact(partial(end_upload, ino=ino))
                log.info(event("abandoned upload dropped", ino=ino))
        for ino in self._engine.read(partial(find_expired, now_ns=self._wall_ns())):
            await self._engine.transact(partial(end_upload, ino=ino))
            log.info(event("multipart upload expired", ino=ino))
