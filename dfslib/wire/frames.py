"""Checksummed framing for records in a file, so that torn writes and damage can be detected.

A frame is the payload's length and CRC32C, each 4 bytes little-endian, followed by the payload. A payload is never
empty: its frame would be eight zeros, which a power failure also leaves in a file that grew without a sync.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import BinaryIO, Final

from crc32c import crc32c

_HEAD: Final = struct.Struct("<II")
_POLYNOMIAL: Final = 0x82F63B78
"""The CRC32C polynomial, bit-reversed."""
_ONES: Final = 0xFFFFFFFF
_STRIDE_BYTES: Final = 512
"""The step of the search for a flipped bit, which takes a millisecond plus one per MiB."""


def frame(payload: bytes | bytearray) -> bytes:
    """Return the payload with its frame header."""
    return _HEAD.pack(len(payload), crc32c(payload)) + payload


def read_frames(file: BinaryIO, payload_max: int) -> Iterator[bytes]:
    """Yield payloads up to the first frame that is incomplete, damaged or longer than `payload_max`. Raises OSError.

    After each payload, the file position is at the end of its frame.
    """
    while len(head := file.read(_HEAD.size)) == _HEAD.size:
        length, checksum = _HEAD.unpack(head)
        if not 0 < length <= payload_max:
            return
        payload = file.read(length)
        if len(payload) != length or crc32c(payload) != checksum:
            return
        yield payload


def one_bit_away(content: bytes, at: int) -> Iterator[bytes]:
    """Try to repair a single flipped bit in the frame at offset `at`, and yield each payload that then verifies.

    A match is weak evidence: one in 500 torn 1 MiB frames is one bit away from a frame that was never written.
    """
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
    """Yield each bit of a `length`-byte payload that, if flipped, changes its checksum by `difference`.

    Flipping the nth bit from the end changes it by the value of 1 after n shifts of the CRC register, so n is found
    with Shanks's baby-step giant-step algorithm.
    """
    shifts = {}
    for count in range(8 * _STRIDE_BYTES):
        shifts[difference] = count
        difference = difference >> 1 ^ (_POLYNOMIAL if difference & 1 else 0)
    register, zeros = 1, bytes(_STRIDE_BYTES)
    for start in range(length - _STRIDE_BYTES, -_STRIDE_BYTES, -_STRIDE_BYTES):
        register = crc32c(zeros, register ^ _ONES) ^ _ONES
        if register in shifts and (bit := 8 * start + shifts[register]) >= 0:
            yield bit
