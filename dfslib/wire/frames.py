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
_POLYNOMIAL: Final = 0x82F63B78
"""Of CRC32C, lowest bit first."""
_ONES: Final = 0xFFFFFFFF
_STRIDE_BYTES: Final = 512
"""A flipped bit is looked for in so many at once: that takes a millisecond, and another one for each MiB."""


def frame(payload: bytes | bytearray) -> bytes:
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


def one_bit_away(content: bytes, at: int) -> Iterator[bytes]:
    """Payloads whose frames differ in one bit from what stands at this offset. That proves little: one in 500 torn
    frames of a MiB has such a neighbour, which was never written."""
    head, rest = content[at : at + _HEAD.size], memoryview(content)[at + _HEAD.size :]
    if len(head) < _HEAD.size:
        return
    length, checksum = _HEAD.unpack(head)
    for other in (length ^ 1 << bit for bit in range(32)):
        if 0 < other <= len(rest) and crc32c(rest[:other]) == checksum:
            yield bytes(rest[:other])
    if not 0 < length <= len(rest):
        return
    difference = crc32c(rest[:length]) ^ checksum
    if difference.bit_count() == 1:
        yield bytes(rest[:length])
    for bit in _bits_that_make(difference, length):
        payload = bytearray(rest[:length])
        payload[bit // 8] ^= 1 << bit % 8
        yield bytes(payload)


def _bits_that_make(difference: int, length: int) -> Iterator[int]:
    """Those of a payload of `length` bytes that change its checksum by `difference`. The nth bit from the end changes
    it by what n shifts of the CRC's register make of 1: so n is found by Shanks's baby steps and giant steps."""
    shifts = {}
    for count in range(8 * _STRIDE_BYTES):
        shifts[difference] = count
        difference = difference >> 1 ^ (_POLYNOMIAL if difference & 1 else 0)
    register, zeros = 1, bytes(_STRIDE_BYTES)
    for start in range(length - _STRIDE_BYTES, -_STRIDE_BYTES, -_STRIDE_BYTES):
        register = crc32c(zeros, register ^ _ONES) ^ _ONES
        if register in shifts and (bit := 8 * start + shifts[register]) >= 0:
            yield bit
