"""The on-disk format of a block file: encoding, decoding and checksums. No I/O.

    offset 0        the block's data (first, so that sendfile is page-aligned, and `head -c` recovers it)
    offset `size`   footer: msgpack of `Footer`
    the end         tail, 20 bytes: magic, version of the format, length and CRC32C of the footer

Parsing is strict: data, footer and tail must fill the file exactly, so a file that lost or gained bytes
is recognised without reading its data; the data itself is checked by slices.

Format 2, the current one, stores the running CRC32C at the end of each 4 KiB slice. Any sequence of slices is then
verified with one computation, seeded with the sum before the first slice, and all sums are computed in one pass over
the data. Format 1, which is only read, has an independent sum for each 64 KiB slice.
"""

from __future__ import annotations

import struct
from array import array
from typing import Final

import msgspec
from crc32c import crc32c

from dfslib.model import BLOCK_SIZE, BlockId, Origin, format_block
from dfslib.wire.undecodable import UNDECODABLE

SLICE_BYTES: Final = 4 << 10
"""Bytes per checksum in new blocks: one page, so that a small read needs no extra disk I/O. The overhead is 0.1%."""
_SLICE_MAX_BYTES: Final = 64 << 10
_ENDING_BYTES: Final = 4 << 10
"""An allowance for the footer's fields other than checksums, including a few origins."""

_MAGIC: Final = b"DFSblk\r\n"
"""The line ending detects a file that was damaged by a text-mode transfer, as in PNG."""
_VERSION: Final = 2
_VERSIONS: Final = frozenset({1, _VERSION})
_TAIL: Final = struct.Struct("<8sIII")
TAIL_BYTES: Final = _TAIL.size


class BadBlock(Exception):
    """A block file is truncated, corrupt or holds another block. It must not be served."""

    inode: int | None = None
    """The inode of a file with a bad footer, to distinguish it from a file that has replaced it since."""


class Footer(msgspec.Struct, frozen=True, array_like=True):
    """A block's metadata, stored after its data.

    `slices` holds one little-endian CRC32C per `slice_bytes` of data, rounded up. Each covers its slice alone or, if
    `running`, all data up to the slice's end. `crc32c` covers the whole block. `origins` records the files that the
    block was written for, to allow recovery if the namenode's metadata is lost.
    """

    block: BlockId
    size: int
    crc32c: int
    slices: bytes
    origins: list[Origin]
    written_ns: int
    slice_bytes: int = 64 << 10
    running: bool = False

    def slice_count(self, size: int) -> int:
        """Return the number of slices that cover the first `size` bytes."""
        return -(-size // self.slice_bytes)

    def slice_sum(self, index: int) -> int:
        """Return the stored checksum of slice `index`."""
        return int.from_bytes(self.slices[4 * index : 4 * index + 4], "little")

    def sum_before(self, index: int) -> int:
        """Return the initial CRC value for verifying slice `index`: the previous slice's running checksum, or 0."""
        return self.slice_sum(index - 1) if self.running and index else 0


_decoder: Final = msgspec.msgpack.Decoder(Footer)
_encoder: Final = msgspec.msgpack.Encoder()


class Checksums:
    """Computes a block's checksums incrementally, from chunks of any size."""

    def __init__(self) -> None:
        self.size = 0
        self.crc32c = 0
        self._slices = array("L")

    def update(self, data: bytes | bytearray | memoryview) -> None:
        view = memoryview(data)
        note, running = self._slices.append, self.crc32c
        first = min(-self.size % SLICE_BYTES, len(view))  # bytes that complete the current slice
        if first:
            running = crc32c(view[:first], running)
            if (self.size + first) % SLICE_BYTES == 0:
                note(running)
        whole = first + (len(view) - first) // SLICE_BYTES * SLICE_BYTES
        for position in range(first, whole, SLICE_BYTES):
            running = crc32c(view[position : position + SLICE_BYTES], running)
            note(running)
        self.crc32c = crc32c(view[whole:], running) if whole < len(view) else running
        self.size += len(view)

    def footer(self, block: BlockId, origins: list[Origin], written_ns: int) -> Footer:
        sums = [*self._slices, self.crc32c] if self.size % SLICE_BYTES else self._slices
        slices = struct.pack(f"<{len(sums)}I", *sums)
        return Footer(block, self.size, self.crc32c, slices, origins, written_ns, SLICE_BYTES, running=True)


def encode_footer(footer: Footer) -> bytes:
    """Encode the footer and the tail, which follow a block's data in its file."""
    body = _encoder.encode(footer)
    return body + _TAIL.pack(_MAGIC, _VERSION, len(body), crc32c(body))


def likely_ending(file_bytes: int) -> int:
    """Estimate how many bytes to read from the end of a block file to get its whole footer."""
    return min(file_bytes, file_bytes // SLICE_BYTES * 4 + _ENDING_BYTES)


def decode_footer(block: BlockId, ending: bytes, file_bytes: int) -> Footer | int:
    """Decode the footer from `ending`, the last bytes of a file of size `file_bytes`.

    If `ending` is too short, return the number of bytes needed instead. Raises BadBlock if the tail, the footer, the
    block id or the file size is wrong. Does not check the data.
    """
    if len(ending) < TAIL_BYTES:
        raise BadBlock(f"the file has only {file_bytes} bytes, too few for a block")
    magic, version, footer_bytes, footer_sum = _TAIL.unpack_from(ending, len(ending) - TAIL_BYTES)
    if magic != _MAGIC:
        raise BadBlock("the file lacks a block trailer: it is truncated or is not a block")
    if version not in _VERSIONS:
        raise BadBlock(f"the block file has the unknown format version {version}")
    needed: int = footer_bytes + TAIL_BYTES
    if needed > file_bytes:
        raise BadBlock("the block file is corrupt: its footer is longer than the file")
    if needed > len(ending):
        return needed
    body = memoryview(ending)[len(ending) - needed : len(ending) - TAIL_BYTES]
    if crc32c(body) != footer_sum:
        raise BadBlock("the footer's checksum does not match")
    try:
        footer = _decoder.decode(body)
    except UNDECODABLE as error:
        raise BadBlock(f"the footer cannot be read: {error}") from None
    if footer.block != block:
        raise BadBlock(f"the file holds a different block, {format_block(footer.block)}")
    if footer.size + needed != file_bytes or not 0 <= footer.size <= BLOCK_SIZE:
        raise BadBlock(f"the file has {file_bytes} bytes instead of {footer.size + needed}")
    if footer.slice_bytes.bit_count() != 1 or not 512 <= footer.slice_bytes <= _SLICE_MAX_BYTES:
        raise BadBlock(f"the slice size of {footer.slice_bytes} bytes is not supported")
    if len(footer.slices) != 4 * footer.slice_count(footer.size):
        raise BadBlock("the footer has a wrong number of checksums")
    return footer


def aligned_range(footer: Footer, start: int, end: int) -> tuple[int, int]:
    """Expand [start, end) to slice boundaries, limited to the block's size."""
    return start - start % footer.slice_bytes, min(footer.size, footer.slice_count(end) * footer.slice_bytes)


def check_slices(footer: Footer, start: int, data: memoryview) -> None:
    """Verify `data`, read at offset `start`, against the footer's checksums. Raises BadBlock on a mismatch.

    `data` must begin at a slice boundary, and end at one or at the end of the block.
    """
    first, end = start // footer.slice_bytes, footer.slice_count(start + len(data))
    if footer.running and (first == end or crc32c(data, footer.sum_before(first)) == footer.slice_sum(end - 1)):
        return
    for index in range(first, end):
        position = index * footer.slice_bytes - start
        if crc32c(data[position : position + footer.slice_bytes], footer.sum_before(index)) != footer.slice_sum(index):
            raise BadBlock(f"the data at {start + position} does not match its checksum")
    if footer.running:
        raise BadBlock(f"the data starting at {start} does not match its running checksum")
