"""What a checkpoint's file says."""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

from dfslib.namenode.store.checkpoint_format import PackedFrames, Record, records_in, unpacked


def read_records(file: BinaryIO) -> Iterator[list[Record]]:
    """Of each frame behind the header. Raises Damaged."""
    frames, count = PackedFrames(file), 0
    for frame in frames:
        records = records_in(unpacked(frame))
        count += len(records)
        yield records
    frames.require_records(count)
