"""Finds the data ranges of sparse files, in DFS and on local disks."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final

from dfslib.client.content import ContentChanged
from dfslib.client.operations import file_request
from dfslib.client.results import FileInfo
from dfslib.client.transport import Transport
from dfslib.model import FIRST_EXPORT_INODE
from dfslib.wire import routes
from dfslib.wire.trees import DataRanges

_GAP_BYTES: Final = 1 << 20
"""Reading a shorter hole costs less than another request."""
_ZEROS: Final = bytes(4096)
"""The block size of common file systems, and so their smallest hole."""


def data_ranges(transport: Transport, path: str, info: FileInfo, start: int) -> Iterator[tuple[int, int]]:
    """Yield ranges [start, end) that cover all data of a file in DFS from `start` on. They may contain short holes.

    Raises ContentChanged if the file is no longer the version `info`."""
    if info.ino >= FIRST_EXPORT_INODE:  # exporters do not report holes
        if start < info.size:
            yield start, info.size
        return
    position: int | None = start
    while position is not None:
        answer = transport.send(file_request("GET", path, f"start={position}", routes.RANGES))
        page = transport.decode(answer, DataRanges)
        if page.etag != info.etag:
            raise ContentChanged(path)
        joined: list[tuple[int, int]] = []
        for offset, end in page.ranges:
            joined.append((joined.pop()[0] if joined and offset - joined[-1][1] < _GAP_BYTES else offset, end))
        yield from joined
        position = page.next


def without_zeros(pieces: Iterable[bytes], offset: int) -> Iterator[tuple[int, bytes]]:
    """Remove all-zero blocks from a stream of chunks, and yield (file offset, data) for the rest.

    `pieces` are consecutive chunks of a file, starting at `offset`.
    """
    for piece in pieces:
        first = -offset % len(_ZEROS)
        blocks = [piece[:first], *(piece[at : at + len(_ZEROS)] for at in range(first, len(piece), len(_ZEROS)))]
        for is_zero, run in groupby(blocks, _ZEROS.startswith):
            data = b"".join(run)
            if not is_zero:
                yield offset, data
            offset += len(data)


def may_be_sparse(found: os.stat_result) -> bool:
    """Whether a local file occupies less space than its size. Compressed files do, too."""
    return hasattr(os, "SEEK_DATA") and found.st_blocks * 512 < found.st_size


def local_data_ranges(descriptor: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the ranges [start, end) of a local file that are not holes. Moves the descriptor's position."""
    end = 0
    while end < size:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
            end = min(size, os.lseek(descriptor, start, os.SEEK_HOLE))
        except OSError as error:
            if error.errno == errno.ENXIO:  # only a hole follows
                return
            if error.errno not in (errno.EINVAL, errno.ENOTSUP):
                raise
            start, end = end, size
        if start >= size:
            return
        yield start, end
