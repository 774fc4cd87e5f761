"""Whether a file of metadata is, to the last byte, what its name and its header say. For a thread."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import count
from pathlib import Path
from typing import BinaryIO, NamedTuple

from dfslib.namenode.checkpoint.format import (
    Commit,
    Damaged,
    FileName,
    Frame,
    Header,
    lineage_in,
    name_of,
    read_commits,
    read_frames,
    read_header,
)
from dfslib.namenode.checkpoint.frame_sums import FrameSum, sum_of, sums_by_children
from dfslib.namenode.metadata.lineage import Digest


class Checked(NamedTuple):
    """A file that is right. `sums`: of each frame of a checkpoint; a journal has none."""

    header: Header
    sums: list[FrameSum]


def check_file(path: Path, name: FileName, cluster_id: str) -> Checked:
    """As `check`, with other processes where that is quicker. Raises OSError, too."""
    with path.open("rb") as file:
        return check(file, name, cluster_id, sums_by_children(path) if name.is_checkpoint else {})


def check(file: BinaryIO, name: FileName, cluster_id: str, known: Mapping[int, FrameSum] = {}) -> Checked:
    """Read all of a file. `known`: see `check_records`. Raises Damaged, TooLate."""
    header = read_header(file)
    if name_of(header) != name or header.cluster_id != cluster_id:
        raise Damaged(f"it says that it is {name_of(header)} of cluster {header.cluster_id}")
    if name.is_checkpoint:
        return Checked(header, check_records(file, header, known))
    _check_commits(file, header)
    return Checked(header, [])


def check_records(
    file: BinaryIO, header: Header, known: Mapping[int, FrameSum] = {}, wanted: Collection[bytes] = ()
) -> list[FrameSum]:
    """Read all of a checkpoint behind its header; the sums of its frames, with the values of the keys that are wanted.
    `known`: such sums by the numbers of the frames, as far as others have made them. Raises Damaged."""
    _check_head(header)
    numbers = count()

    def summed(frame: Frame) -> tuple[FrameSum, int]:
        found = known.get(next(numbers))
        if found is None or found.checksum != frame.checksum:
            found = sum_of(frame, wanted)
        return found, found.records

    sums, digest = list(read_frames(file, summed)), Digest()
    for one in sums:
        digest.add(one.digest)
    if header.head is not None and digest.value != header.head.digest:
        raise Damaged("its keys do not add up to what they did")
    return sums


def _check_head(header: Header) -> None:
    if header.head is not None and header.head.number != header.last:
        raise Damaged(f"it says that it leads to commit {header.head.number}")


def _check_commits(file: BinaryIO, header: Header) -> None:
    _check_head(header)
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
