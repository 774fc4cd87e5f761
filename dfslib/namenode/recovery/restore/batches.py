"""Turns archive files into the transactions that fill a store. Runs in a thread.

A large checkpoint's digest is verified only while it is applied, so the store may receive keys from an invalid one.
Until the restore ends, the store is marked as incomplete and is not served; a new attempt clears it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.namenode.store.checkpoint_check import summed_frames
from dfslib.namenode.store.checkpoint_format import (
    Damaged,
    Torn,
    name_of,
    read_commits,
    read_header,
    records_in,
    unpacked,
)
from dfslib.namenode.store.frame_sums import FrameSum
from dfslib.tree import keys
from dfslib.tree.transactions.engine import CHECKSUMS, Summed, Txn, Writes
from dfslib.tree.transactions.hash_chain import Digest
from dfslib.tree.transactions.write_buffer import RESERVED_KEYS

_BATCH_KEYS: Final = 20_000
"""Keys per transaction, so that millions of keys need few syncs. A group reserves 16 KiB of space for each key."""
_BATCH_BYTES: Final = 4 << 20
"""The limit on a checkpoint's bytes per transaction."""
_TIMES_ALONE: Final = 5
"""A single namenode uses transactions this many times larger for a checkpoint, which saves an eighth of the time."""
KEPT: Final = RESERVED_KEYS | {keys.RESTORING}
"""The store's own keys, which a restore neither clears nor copies."""
_SPECIAL_KEYS: Final = KEPT | {CHECKSUMS, keys.CLUSTER}
"""A frame with one of these keys is a transaction of its own."""


class WrongCheckpoint(Exception):
    """A checkpoint has valid checksums but inconsistent contents."""


class Batch(NamedTuple):
    """One transaction of a restore, with its number of keys and the source's internal keys that it skips."""

    transaction: Callable[[Txn], None]
    keys: int
    left_out: Writes


class _Gathered:
    """The frames of a checkpoint that go into one transaction."""

    def __init__(self) -> None:
        self.keys = 0
        self._frames: list[bytes] = []
        self._digest = Digest()

    def add(self, data: bytes, summed: FrameSum) -> None:
        """Add a decompressed checkpoint frame, with its record count and digest, to the transaction."""
        self.keys += summed.records
        self._frames.append(data)
        self._digest.add(summed.digest)

    def is_full(self, times: int) -> bool:
        return self.keys >= times * _BATCH_KEYS or sum(map(len, self._frames)) >= times * _BATCH_BYTES

    def batch(self) -> Batch:
        return Batch(Summed([partial(records_in, data) for data in self._frames], self._digest.value), self.keys, {})


def batches_of(paths: Sequence[Path], *, is_shared: bool) -> Generator[Batch, None, None]:
    """Yield the transactions that restore consecutive archive files, of which the first may be a checkpoint.

    With `is_shared` (a namenode group), transactions are smaller. The caller must close the generator. Raises
    WrongCheckpoint, Damaged or OSError.
    """
    writes: dict[bytes, bytes | None] = {}
    for path in paths:
        with path.open("rb") as file:
            if name_of(read_header(file)).is_checkpoint:
                writes = yield from _of_checkpoint(path, 1 if is_shared else _TIMES_ALONE)
                continue
            for commits in read_commits(file):
                writes.update(change for _, changes in commits for change in changes)
                if len(writes) >= _BATCH_KEYS:
                    yield _batch_of(writes)
                    writes = {}
    yield _batch_of(writes)


def _of_checkpoint(path: Path, times: int) -> Generator[Batch, None, dict[bytes, bytes | None]]:
    """Yield a checkpoint's transactions, and return the cluster record.

    That record is written only once the file is known to be correct, because the engine reads it and a wrong one would
    make it refuse the next file.
    """
    last: dict[bytes, bytes | None] = {}
    gathered = _Gathered()
    try:
        with closing(summed_frames(path, _SPECIAL_KEYS, is_busy=True)) as frames:
            for frame, summed in frames:
                if summed.records and not summed.has_wanted:
                    gathered.add(unpacked(frame), summed)
                if gathered.keys and (summed.has_wanted or gathered.is_full(times)):
                    yield gathered.batch()
                    gathered = _Gathered()
                if summed.has_wanted:
                    writes: dict[bytes, bytes | None] = dict(records_in(unpacked(frame)))
                    if keys.CLUSTER in writes:
                        last[keys.CLUSTER] = writes.pop(keys.CLUSTER)
                    yield _batch_of(writes)
    except Torn:
        raise
    except Damaged as error:
        raise WrongCheckpoint(error) from error
    if gathered.keys:
        yield gathered.batch()
    return last


def _batch_of(writes: dict[bytes, bytes | None]) -> Batch:
    """Return a batch that applies `writes`, after removing the source store's internal keys from them.

    Copying those could clear this store's "restore in progress" marker too early.
    """
    left_out = {key: writes.pop(key) for key in KEPT if key in writes}
    return Batch(lambda txn: txn.write_all(writes), len(writes), left_out)
