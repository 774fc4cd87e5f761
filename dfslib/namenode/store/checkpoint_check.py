"""Whether a file of metadata is, to the last byte, what its name and its header say. For a thread.

A checkpoint is checked in two steps. `check` finds what a disk or a network has done to it, at the speed of reading.
`summed_frames` finds what was written wrongly, and hashes each key for that.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, Final

from dfslib.namenode.metadata.lineage import Digest
from dfslib.namenode.store.checkpoint_format import (
    Commit,
    Damaged,
    FileName,
    Frame,
    Header,
    PackedFrames,
    lineage_in,
    name_of,
    read_commits,
    read_header,
)
from dfslib.namenode.store.frame_sums import FrameSum, sum_of, sums_by_children

_SMALL_BYTES: Final = 1 << 20
"""Its keys are hashed in a fraction of a second: so no store is filled with a wrong one, and has to be cleared."""


def check_file(path: Path, name: FileName, cluster_id: str, *, is_doubted: bool = False) -> Header:
    """As `check`; of a checkpoint that is small or doubted, both steps. Raises OSError, too."""
    with path.open("rb") as file:
        header = check(file, name, cluster_id)
        is_small = file.tell() <= _SMALL_BYTES
    if name.is_checkpoint and (is_small or is_doubted):
        for _ in summed_frames(path, frozenset()):
            pass
    return header


def check(file: BinaryIO, name: FileName, cluster_id: str) -> Header:
    """Read all of a file, but unpack nothing of a checkpoint. Raises Damaged, TooNew."""
    header = read_header(file)
    if name_of(header) != name or header.cluster_id != cluster_id:
        raise Damaged(f"it says that it is {name_of(header)} of cluster {header.cluster_id}")
    _check_head(header)
    if name.is_checkpoint:
        for _ in PackedFrames(file):
            pass
    else:
        _check_commits(file, header)
    return header


def summed_frames(
    path: Path, wanted: frozenset[bytes], *, is_busy: bool = False
) -> Generator[tuple[Frame, FrameSum], None, None]:
    """The frames of a checkpoint, each with its sum; they are known to be right behind the last one. Other processes
    hash ahead of the caller where that is quicker (`sums_by_children`), until this is closed. Raises Damaged, TooNew,
    OSError."""
    count, digest = 0, Digest()
    with path.open("rb") as file, closing(sums_by_children(path, wanted, is_busy)) as known:
        header, frames = read_header(file), PackedFrames(file)
        _check_head(header)
        for frame in frames:
            summed = next(known, None)
            if summed is None or summed.checksum != frame.checksum:
                summed = sum_of(frame, wanted)
            count += summed.records
            digest.add(summed.digest)
            yield frame, summed
    frames.require_records(count)
    if header.head is not None and digest.value != header.head.digest:
        raise Damaged("its keys do not add up to what they did")


def _check_head(header: Header) -> None:
    if header.head is not None and header.head.number != header.last:
        raise Damaged(f"it says that it leads to commit {header.head.number}")


def _check_commits(file: BinaryIO, header: Header) -> None:
    numbers = iter(range(header.first, header.last + 1))
    last: Commit | None = None
    for commits in read_commits(file):
        for commit in commits:
            if commit[0] != next(numbers, None):
                raise Damaged(f"commit {commit[0]} is out of order")
            last = commit
    if last is None or last[0] != header.last:
        raise Damaged(f"it does not end with commit {header.last}")
    if header.head is not None and lineage_in(last) != header.head:
        raise Damaged(f"its commit {header.last} is another one than it says")
