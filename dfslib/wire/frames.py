"""Frames: records one behind the other in a file, of which it shows where a write broke off or a disk has lost some.

Each is the length of its payload and the CRC32C of that, 4 bytes each, little-endian; then the payload. No payload is
empty: its frame would be eight zeros, and a power cut leaves those where a file has grown and was not synced.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import BinaryIO, Final

from crc32c import crc32c

_HEAD: Final = struct.Struct("<II")


def frame(payload: bytes) -> bytes:
    """As it stands in a file."""
    return _HEAD.pack(len(payload), crc32c(payload)) + payload


def read_frames(file: BinaryIO, payload_max: int) -> Iterator[bytes]:
    """The payloads up to the first one that is not whole, is damaged, or says that it has more than `payload_max`
    bytes. The file stands behind each one as it is given. Raises OSError."""
    while len(head := file.read(_HEAD.size)) == _HEAD.size:
        length, checksum = _HEAD.unpack(head)
        if not 0 < length <= payload_max:
            return
        payload = file.read(length)
        if len(payload) != length or crc32c(payload) != checksum:
            return
        yield payload
