"""What the keys of each frame of a checkpoint add up to, which several processes find out together.

As a program this is one of them. Its argument is a `_Share` in JSON, and its output the sums of those frames by their
numbers, in msgpack.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
from collections.abc import Collection
from contextlib import ExitStack, suppress
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from dfslib.namenode.checkpoint.format import Damaged, Frame, packed_frames, read_header, records_in
from dfslib.namenode.metadata.lineage import Digest
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import event
from dfslib.runtime.parent_death import die_with_parent
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.checkpoint")

_SHARE_BYTES: Final = 1 << 20
"""Of the file, for each process at least: with fewer keys it takes as long to start as it saves."""
_CHILDREN_MAX: Final = 4
"""With more, nearly all that is left of a restore is the filling of the store."""
_PATIENCE_S: Final = 60.0
_SLOWEST_BYTES: Final = 50 << 10
"""Of the file in a second: a fiftieth of what one process does."""


class FrameSum(msgspec.Struct, frozen=True, array_like=True):
    """Of the frame that has this checksum. `found`: those of its records that were asked for."""

    checksum: int
    records: int
    digest: bytes
    found: dict[bytes, bytes]


class _Share(msgspec.Struct, frozen=True):
    """Each `step`-th frame of a file, from `first` on."""

    path: bytes
    first: int
    step: int
    wanted: frozenset[bytes]


def sum_of(frame: Frame, wanted: Collection[bytes]) -> FrameSum:
    """Raises Damaged."""
    records, digest = records_in(frame), Digest()
    digest.add_records(records)
    found = {key: value for key, value in records if key in wanted} if wanted else {}
    return FrameSum(frame.checksum, len(records), digest.value, found)


def sums_by_children(path: Path, wanted: Collection[bytes] = ()) -> dict[int, FrameSum]:
    """By the numbers of the frames. The caller sums up those that are missing, and so finds what is wrong with the
    file: all of a small one, and whatever a process has failed at. For a thread. Raises OSError."""
    size = path.stat().st_size
    count = min(_cores(), _CHILDREN_MAX, size // _SHARE_BYTES)
    sums: dict[int, FrameSum] = {}
    if count < 2:
        return sums
    shares = [_Share(os.fsencode(path), first, count, frozenset(wanted)) for first in range(count)]
    try:
        with ExitStack() as stack:
            for child in [_start(share, stack) for share in shares]:
                answer, _ = child.communicate(timeout=_PATIENCE_S + size / _SLOWEST_BYTES)
                if child.returncode:
                    raise subprocess.SubprocessError(f"it has ended with status {child.returncode}")
                sums |= msgspec.msgpack.decode(answer, type=dict[int, FrameSum])
    except (OSError, subprocess.SubprocessError, *UNDECODABLE) as error:
        log.warning(event("a process that checks a copy has failed", reason=error, action="going on without it"))
    return sums


def _cores() -> int:
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1


def _start(share: _Share, stack: ExitStack) -> subprocess.Popen[bytes]:
    """It ends with the stack. Raises OSError."""
    command = [*command_of(__name__), msgspec.json.encode(share).decode()]
    # A session of its own, since Ctrl-C is for this process.
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True)
    stack.enter_context(child)
    stack.callback(child.kill)
    return child


def _main() -> None:
    die_with_parent()
    share = msgspec.json.decode(sys.argv[1], type=_Share)
    sums: dict[int, FrameSum] = {}
    with Path(os.fsdecode(share.path)).open("rb") as file, suppress(Damaged):  # the parent meets that, too
        read_header(file)
        for number, frame in islice(enumerate(packed_frames(file)), share.first, None, share.step):
            sums[number] = sum_of(frame, share.wanted)
    sys.stdout.buffer.write(msgspec.msgpack.encode(sums))


if __name__ == "__main__":
    _main()
