"""Batches small reads from one exporter.

Waiting reads are sent once there are as many as are in flight. A single read is never delayed, and the cost per read
falls as the load rises.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from dfslib.errors import DfsError
from dfslib.wire import exports as wire

Answered = Callable[[wire.Result | DfsError], None]


class _File(NamedTuple):
    path: bytes
    version: int


class _Read(NamedTuple):
    start: int
    end: int
    done: Callable[[bytes | None], None]


class ShortReads:
    def __init__(self, begin: Callable[[wire.Operation, Answered], None]) -> None:
        """`begin` is `ExporterConnection.begin`."""
        self._begin = begin
        self._waiting: OrderedDict[_File, list[_Read]] = OrderedDict()
        self._waiting_count = 0
        self._under_way = 0

    def begin(self, path: bytes, version: int, start: int, end: int, done: Callable[[bytes | None], None]) -> None:
        """Queue a read. `done` later receives the data, or None if the caller must retry with a normal read."""
        self._waiting.setdefault(_File(path, version), []).append(_Read(start, end, done))
        self._waiting_count += 1
        self._send_if_enough()

    def _send_if_enough(self) -> None:
        while self._waiting and self._waiting_count >= self._under_way:
            self._send()

    def _send(self) -> None:
        file, reads = self._waiting.popitem(last=False)
        if len(reads) > wire.RANGES_MAX:
            self._waiting[file] = reads[wire.RANGES_MAX :]
            reads = reads[: wire.RANGES_MAX]
        self._waiting_count -= len(reads)
        self._under_way += len(reads)

        def end(found: wire.Result | DfsError) -> None:
            self._under_way -= len(reads)
            self._send_if_enough()
            is_right = isinstance(found, wire.Pieces) and len(found.data) == len(reads)
            data = found.data if isinstance(found, wire.Pieces) and is_right else [None] * len(reads)
            for read, one in zip(reads, data, strict=True):
                read.done(one)

        self._begin(wire.ReadShort(*file, [(read.start, read.end) for read in reads]), end)
