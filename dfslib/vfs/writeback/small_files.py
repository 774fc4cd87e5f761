"""What small files have that this mount has written and nobody else has seen: who opens one reads it from here."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final, NamedTuple

from dfslib.model import Attr, BlockId, Extent, InodeId
from dfslib.wire.session import Content, Piece

_LONGEST: Final = 16 << 10
_BYTES_MAX: Final = 16 << 20
_HERE: Final = BlockId(0)
"""Stands for the block that the namenode is going to put the bytes into."""


class _Known(NamedTuple):
    """`version`: of the file that has these bytes."""

    version: int
    data: bytes


class OwnContents:
    def __init__(self) -> None:
        self._files: OrderedDict[InodeId, _Known] = OrderedDict()
        """What was written first goes first."""
        self._bytes = 0

    def written(self, before: Attr, base: int, pieces: Sequence[Piece], after: Attr) -> None:
        """Pieces, whose offsets count from `base`, have made of a file what it is now."""
        data = b"" if not before.size else self._find(before)
        self._drop(before.ino)
        if data is None or after.size > _LONGEST:
            return
        new = bytearray(data.ljust(after.size, b"\0"))
        for piece in pieces:
            new[base + piece.offset : base + piece.offset + len(piece.data)] = piece.data
        self._files[after.ino] = _Known(after.version, bytes(new))
        self._bytes += after.size
        while self._bytes > _BYTES_MAX:
            self._drop(next(iter(self._files)))

    def find(self, attr: Attr) -> Content | None:
        """Of a file that is like this; None where it is not known."""
        if not attr.size:
            return Content([], {}, {})
        if (data := self._find(attr)) is None:
            return None
        return Content([Extent(0, len(data), _HERE, 0)], {}, {_HERE: data})

    def _find(self, attr: Attr) -> bytes | None:
        known = self._files.get(attr.ino)
        return known.data if known is not None and known.version == attr.version else None

    def _drop(self, ino: InodeId) -> None:
        if (known := self._files.pop(ino, None)) is not None:
            self._bytes -= len(known.data)

    def clear(self) -> None:
        self._files.clear()
        self._bytes = 0
