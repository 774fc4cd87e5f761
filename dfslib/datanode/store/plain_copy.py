"""Temporary files with the data of blocks and nothing else, which a mount's kernel reads by FUSE passthrough.

Block files cannot be used directly: the kernel would read on into the footer, and a large file spans several blocks. A
finished copy is unlinked, so it disappears on its last close. On XFS and Btrfs it shares extents with the blocks and
takes no space.
"""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from dfslib.datanode.store.appender import start_writeback
from dfslib.datanode.store.block_store import BlockStore
from dfslib.errors import InputOutput, InvalidArgument, NoSpace, Unavailable
from dfslib.model import format_block
from dfslib.runtime.linux_calls import copy_file_range
from dfslib.transfer.block_file import BadBlock, check_slices
from dfslib.transfer.open_block import CHECK_BYTES, OpenBlock
from dfslib.wire.local import WholeBlock

_FREE_PART: Final = 10
_FREE_BYTES: Final = 4 << 30


_FS_IOC_ENABLE_VERITY: Final = 0x40806685
_ENABLE: Final = struct.pack("=III116x", 1, 1, 4096)
"""struct fsverity_enable_arg: its version, SHA-256 of each 4 KiB, no salt, no signature."""


def seal(descriptor: int) -> None:
    """Enable fs-verity on a file, so that reading corrupt data fails with EIO.

    `descriptor` must be read-only and the file must have no writers. Does nothing if the kernel or the file system
    lacks support; ext4 needs `mkfs -O verity`.
    """
    with suppress(OSError):
        fcntl.ioctl(descriptor, _FS_IOC_ENABLE_VERITY, _ENABLE)


def bytes_left_to_blocks(capacity: int) -> int:
    """Return the bytes that must stay free on a disk of `capacity` bytes after making a FUSE passthrough copy."""
    return min(capacity // _FREE_PART, _FREE_BYTES)


def plain_copy(blocks: Sequence[WholeBlock], store: BlockStore, is_wanted: Callable[[], bool]) -> int:
    """Concatenate the data of `blocks` into a synced, verified file and return a read-only descriptor for it.

    Blocks on disk I/O. `is_wanted` is polled before each block, and Unavailable is raised if it returns False. Also
    raises NotFound, NoSpace, InputOutput, BadBlock, InvalidArgument if a block has an unexpected size, and OSError if
    the file cannot be created.
    """
    usage = store.usage()
    if usage.free - sum(block.size for block in blocks) < bytes_left_to_blocks(usage.capacity):
        raise NoSpace("not enough free space for a passthrough copy of the file")
    # Unlink only after enabling fs-verity: ext4 removes a sealed file from its orphan list, so a power cut would leak
    # it.
    path = store.tmp / f"plain-{format_block(blocks[0].block)}"
    copy = os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR | os.O_CLOEXEC, 0o600)
    try:
        try:
            _each(blocks, store, is_wanted, partial(_fill, copy))
            store.disk.sync_file(copy)  # otherwise a failed writeback could silently turn evicted pages into zeros
            _each(blocks, store, is_wanted, partial(_check, copy))
        finally:
            os.close(copy)
        with path.open("rb", buffering=0) as kept:
            seal(kept.fileno())  # needs write permission, except for root, so it precedes the chmod
            path.chmod(0o400)
            return os.dup(kept.fileno())
    finally:
        path.unlink()


def _each(
    blocks: Sequence[WholeBlock],
    store: BlockStore,
    is_wanted: Callable[[], bool],
    step: Callable[[OpenBlock, int], None],
) -> None:
    """Call `step` with each opened block and its offset in the copy."""
    position = 0
    for block in blocks:
        if not is_wanted():
            raise Unavailable("passthrough copy cancelled: the mount has disconnected")
        with store.opened(block.block) as opened:
            if opened.size != block.size:
                raise InvalidArgument(f"block {format_block(block.block)} has {opened.size} bytes, not {block.size}")
            try:
                step(opened, position)
            except (BadBlock, OSError) as error:
                opened.check(0, opened.size)  # raises BadBlock if the source is corrupt
                raise InputOutput(f"block {format_block(block.block)} cannot be copied: {error}") from error
        position += block.size


def _fill(copy: int, opened: OpenBlock, start: int) -> None:
    position = 0
    while position < opened.size:
        count = copy_file_range(opened.file.fileno(), copy, opened.size - position, position, start + position)
        if not count:
            raise BadBlock(f"the block file is truncated at byte {position}")
        position += count
    start_writeback(copy, start, opened.size)  # shortens the final fsync, which delays shutdown


def _check(copy: int, opened: OpenBlock, start: int) -> None:
    """Verify one block's data in the copy. Later reads of the copy are not checked against these checksums."""
    buffer = memoryview(bytearray(CHECK_BYTES))
    for position in range(0, opened.size, CHECK_BYTES):
        view = buffer[: min(CHECK_BYTES, opened.size - position)]
        if os.preadv(copy, [view], start + position) != len(view):
            raise InputOutput(f"the passthrough copy of block {format_block(opened.block)} is truncated")
        check_slices(opened.footer, position, view)
