"""Whether a file of metadata is, to the last byte, what its name and its header say. For a thread."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import closing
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
    records_in,
)
from dfslib.namenode.checkpoint.frame_sums import FrameSum, sum_of, sums_by_children
from dfslib.namenode.metadata.lineage import Digest


class Checked(NamedTuple):
    """A file that is right. Of a checkpoint: the `sums` of its frames, and what was `found` of the keys that were
    wanted."""

    header: Header
    sums: Sequence[FrameSum] = ()
    found: Mapping[bytes, bytes] = {}


def check_file(path: Path, name: FileName, cluster_id: str) -> Checked:
    """As `check`, with other processes where that is quicker. Raises OSError, too."""
    with path.open("rb") as file, closing(sums_by_children(path)) as known:
        return check(file, name, cluster_id, known)


def check(file: BinaryIO, name: FileName, cluster_id: str, known: Iterable[FrameSum | None] = ()) -> Checked:
    """Read all of a file. `known`: see `check_records`. Raises Damaged, TooLate."""
    header = read_header(file)
    if name_of(header) != name or header.cluster_id != cluster_id:
        raise Damaged(f"it says that it is {name_of(header)} of cluster {header.cluster_id}")
    if name.is_checkpoint:
        return check_records(file, header, known)
    _check_commits(file, header)
    return Checked(header)


def check_records(
    file: BinaryIO, header: Header, known: Iterable[FrameSum | None] = (), wanted: Collection[bytes] = ()
) -> Checked:
    """Read all of a checkpoint behind its header. `known`: the sums of its frames, as far as others have made them;
    those frames have no key that is wanted. Raises Damaged."""
    _check_head(header)
    rest, digest = iter(known), Digest()
    found: dict[bytes, bytes] = {}

    def read(frame: Frame) -> tuple[FrameSum, int]:
        summed = next(rest, None)
        if summed is None or summed.checksum != frame.checksum:
            records = records_in(frame)
            summed = sum_of(frame, records)
            if wanted:
                found.update((key, value) for key, value in records if key in wanted)
        digest.add(summed.digest)
        return summed, summed.records

    sums = list(read_frames(file, read))
    if header.head is not None and digest.value != header.head.digest:
        raise Damaged("its keys do not add up to what they did")
    return Checked(header, sums, found)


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
