"""Caches the content of small files that only this mount has seen, so that reading them needs no flush."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final, NamedTuple

from dfslib.model import Attr, BlockId, Extent, InodeId
from dfslib.wire.session import Content, Piece

_FILE_BYTES_MAX: Final = 128 << 10
"""Most source files and objects that a build reads back are smaller. Each write copies the whole content."""
_BYTES_MAX: Final = 16 << 20
_PLACEHOLDER: Final = BlockId(0)
"""A placeholder for the block in which the namenode will store the bytes."""


class _Known(NamedTuple):
    """The content of one version of a file."""

    version: int
    data: bytes


class SmallFiles:
    def __init__(self) -> None:
        self._files: OrderedDict[InodeId, _Known] = OrderedDict()
        """Oldest first."""
        self._bytes = 0

    def written(self, before: Attr, base: int, pieces: Sequence[Piece], after: Attr) -> None:
        """Apply a write whose piece offsets are relative to `base`. `before` and `after` are the file's attributes."""
        data = b"" if not before.size else self._find(before)
        self._drop(before.ino)
        if data is None or after.size > _FILE_BYTES_MAX:
            return
        new = bytearray(data.ljust(after.size, b"\0"))
        for piece in pieces:
            new[base + piece.offset : base + piece.offset + len(piece.data)] = piece.data
        self._files[after.ino] = _Known(after.version, bytes(new))
        self._bytes += after.size
        while self._bytes > _BYTES_MAX:
            self._drop(next(iter(self._files)))

    def find(self, attr: Attr) -> Content | None:
        """Return the content of this version of the file, or None if it is not cached."""
        if not attr.size:
            return Content([], {}, {})
        if (data := self._find(attr)) is None:
            return None
        return Content([Extent(0, len(data), _PLACEHOLDER, 0)], {}, {_PLACEHOLDER: data})

    def _find(self, attr: Attr) -> bytes | None:
        known = self._files.get(attr.ino)
        return known.data if known is not None and known.version == attr.version else None

    def _drop(self, ino: InodeId) -> None:
        if (known := self._files.pop(ino, None)) is not None:
            self._bytes -= len(known.data)

    def clear(self) -> None:
        self._files.clear()
        self._bytes = 0
