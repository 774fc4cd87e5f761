"""Verifies that a checkpoint or an archived segment matches its name and its header. Run it in a thread.

A checkpoint is verified in two steps. `check` finds damage from a disk or a network, as fast as the file can be read.
`summed_frames` hashes every key, and so finds a file that was written incorrectly.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, Final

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
from dfslib.tree.transactions.hash_chain import Digest

_SMALL_BYTES: Final = 1 << 20
"""A checkpoint of this size is hashed in a fraction of a second, so that is done before a restore starts to load it."""


def check_file(path: Path, name: FileName, cluster_id: str, *, is_doubted: bool = False) -> Header:
    """Verify an archive file's checksums, name and cluster, and return its header.

    A checkpoint's digest is verified too if the file is small or `is_doubted`. Raises Damaged, TooNew or OSError.
    """
    with path.open("rb") as file:
        header = check(file, name, cluster_id)
        is_small = file.tell() <= _SMALL_BYTES
    if name.is_checkpoint and (is_small or is_doubted):
        for _ in summed_frames(path, frozenset()):
            pass
    return header


def check(file: BinaryIO, name: FileName, cluster_id: str) -> Header:
    """Verify an open archive file's checksums, name and cluster, and return its header.

    A checkpoint is not decompressed. Raises Damaged or TooNew.
    """
    header = read_header(file)
    if name_of(header) != name or header.cluster_id != cluster_id:
        raise Damaged(f"its header identifies it as {name_of(header)} of cluster {header.cluster_id}")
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
    """Yield each frame of a checkpoint with its digest. The total is verified only after the last frame.

    Child processes may hash ahead of the caller until the generator is closed. Raises Damaged, TooNew or OSError.
    """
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
        raise Damaged("its keys do not match its digest")


def _check_head(header: Header) -> None:
    if header.head is not None and header.head.number != header.last:
        raise Damaged(f"its header names both commit {header.last} and commit {header.head.number}")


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
        raise Damaged(f"its commit {header.last} is not the one that its header names")
