"""Files of metadata as the transactions that fill a store. For a thread.

A large checkpoint's keys are hashed only while the store is filled, so a store may be given those of a wrong one. It
has the mark of a restore, is not served, and is cleared for the next copy.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.namenode.metadata.engine import CHECKSUMS, Summed, Txn, Writes
from dfslib.namenode.metadata.lineage import Digest
from dfslib.namenode.namespace import keys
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
from dfslib.namenode.store.write_buffer import ENGINES_KEYS

_BATCH_KEYS: Final = 20_000
"""Keys in one transaction: few fsyncs for millions of keys. A group wants room for 16 KiB with each."""
_BATCH_BYTES: Final = 4 << 20
"""Of a checkpoint's keys and values, with which a transaction is full, too."""
_TIMES_ALONE: Final = 5
"""So much more of a checkpoint goes into a transaction that no group repeats: that saves an eighth of the time."""
KEPT: Final = ENGINES_KEYS | {keys.RESTORING}
"""Keys of the store itself: neither cleared nor taken over from a copy."""
_LOOKED_AT: Final = KEPT | {CHECKSUMS, keys.CLUSTER}
"""A frame with one of these keys is a transaction of its own."""


class WrongCheckpoint(Exception):
    """Its bytes are those that were written, and what they say cannot be right."""


class Batch(NamedTuple):
    """A transaction of so many `keys`, and what the files say of the copied store's own ones."""

    transaction: Callable[[Txn], None]
    keys: int
    left_out: Writes


class _Gathered:
    """Frames of a checkpoint for one transaction, with so many `keys`."""

    def __init__(self) -> None:
        self.keys = 0
        self._frames: list[bytes] = []
        self._digest = Digest()

    def add(self, data: bytes, summed: FrameSum) -> None:
        """Of a frame that is unpacked."""
        self.keys += summed.records
        self._frames.append(data)
        self._digest.add(summed.digest)

    def is_full(self, times: int) -> bool:
        return self.keys >= times * _BATCH_KEYS or sum(map(len, self._frames)) >= times * _BATCH_BYTES

    def batch(self) -> Batch:
        return Batch(Summed([partial(records_in, data) for data in self._frames], self._digest.value), self.keys, {})


def batches_of(paths: Sequence[Path], *, is_shared: bool) -> Generator[Batch, None, None]:
    """Of files that go on from one another, of which the first one may be a checkpoint. `is_shared`: as the
    engine's. To be closed. Raises WrongCheckpoint, Damaged, OSError."""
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
    """Returns the cluster's record, to be written now that the file is known to be right: the engine reads it, and with
    a wrong one would not take the next copy."""
    last: dict[bytes, bytes | None] = {}
    gathered = _Gathered()
    try:
        with closing(summed_frames(path, _LOOKED_AT, is_busy=True)) as frames:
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
    """Takes the keys of the copied store itself out of `writes`: this one's own mark stands until the end."""
    left_out = {key: writes.pop(key) for key in KEPT if key in writes}
    return Batch(lambda txn: txn.write_all(writes), len(writes), left_out)
