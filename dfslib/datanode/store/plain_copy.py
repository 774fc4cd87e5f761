"""Files that have a block's bytes and nothing else, for mounts whose kernel reads them itself.

A block's own file has its checksums behind the data, and the kernel would read on there; and a large file has several
blocks. A finished copy has no name: it is gone when nobody has it open any more. Where the file
system can (XFS, Btrfs), it takes no room.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from dfslib.datanode.store.appender import start_writeback
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.verity import seal
from dfslib.errors import InputOutput, InvalidArgument, NoSpace, Unavailable
from dfslib.model import format_block
from dfslib.runtime.linux_calls import copy_file_range
from dfslib.transfer.block_file import BadBlock, check_slices
from dfslib.transfer.open_block import CHECK_BYTES, OpenBlock
from dfslib.wire.local import WholeBlock

_FREE_PART: Final = 10
_FREE_BYTES: Final = 4 << 30


def bytes_left_to_blocks(capacity: int) -> int:
    """No copy is made that leaves less free on a disk of so many bytes."""
    return min(capacity // _FREE_PART, _FREE_BYTES)


def plain_copy(blocks: Sequence[WholeBlock], store: BlockStore, is_wanted: Callable[[], bool]) -> int:
    """A descriptor of a file that has the bytes of these blocks, one behind the other, for reading. It is on the disk,
    and checked there. Waits for the disk; `is_wanted` is asked at each block. Raises NotFound, NoSpace, InvalidArgument
    where a block has another size, InputOutput, OSError where there can be no such file, BadBlock where a block is bad,
    and Unavailable where it is not wanted any more."""
    usage = store.usage()
    if usage.free - sum(block.size for block in blocks) < bytes_left_to_blocks(usage.capacity):
        raise NoSpace("the disk is too full for copies of blocks")
    # It has a name until it is sealed: ext4 takes what it seals off its list of files to be freed after a power cut.
    path = store.tmp / f"plain-{format_block(blocks[0].block)}"
    copy = os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR | os.O_CLOEXEC, 0o600)
    try:
        try:
            _each(blocks, store, is_wanted, partial(_fill, copy))
            store.disk.sync_file(copy)  # else it could become zeros when the memory is wanted, and nobody would be told
            _each(blocks, store, is_wanted, partial(_check, copy))
        finally:
            os.close(copy)
        with path.open("rb", buffering=0) as kept:
            seal(kept.fileno())  # which takes the right to write it, unless this is root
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
    """`step` is given each block, and where it begins in the copy."""
    position = 0
    for block in blocks:
        if not is_wanted():
            raise Unavailable("nobody waits for the copy any more")
        with store.opened(block.block) as opened:
            if opened.size != block.size:
                raise InvalidArgument(f"block {format_block(block.block)} has {opened.size} bytes, not {block.size}")
            try:
                step(opened, position)
            except (BadBlock, OSError) as error:
                opened.check(0, opened.size)  # raises BadBlock where it is the block's fault
                raise InputOutput(f"block {format_block(block.block)} cannot be copied: {error}") from error
        position += block.size


def _fill(copy: int, opened: OpenBlock, start: int) -> None:
    position = 0
    while position < opened.size:
        count = copy_file_range(opened.file.fileno(), copy, opened.size - position, position, start + position)
        if not count:
            raise BadBlock(f"the file ends at {position}")
        position += count
    start_writeback(copy, start, opened.size)  # so that the sync of all of it, for which a stop waits, is short


def _check(copy: int, opened: OpenBlock, start: int) -> None:
    """What was copied is what is read from now on, without another look at checksums."""
    buffer = memoryview(bytearray(CHECK_BYTES))
    for position in range(0, opened.size, CHECK_BYTES):
        view = buffer[: min(CHECK_BYTES, opened.size - position)]
        if os.preadv(copy, [view], start + position) != len(view):
            raise InputOutput(f"a copy of block {format_block(opened.block)} is cut off")
        check_slices(opened.footer, position, view)
