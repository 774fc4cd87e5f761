"""What the keys of each frame of a checkpoint add up to, which several processes find out together.

As a program this is one of them. Its argument is a `_Share` in JSON. It writes an `_ANSWER` for each of those frames,
and ends at the first one that nobody reads: so it outlives no parent by more than a frame.
"""

from __future__ import annotations

import gc
import logging
import os
import select
import signal
import struct
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, suppress
from itertools import cycle, islice
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.namenode.metadata.lineage import HASH_BYTES, Digest
from dfslib.namenode.store.checkpoint_format import Damaged, Frame, PackedFrames, read_header, records_in, unpacked
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.checkpoint")

_SHARE_BYTES: Final = 1 << 20
"""Of the file, for each process at least: with fewer keys it takes as long to start as it saves."""
_CHILDREN_MAX: Final = 4
"""With more, the time goes into filling the store, or into reading the file."""
_PATIENCE_S: Final = 30.0
"""For one frame, which takes a millisecond, and for a process's start before its first one."""
_ANSWER: Final = struct.Struct(f"<II{HASH_BYTES}s?")
"""A `FrameSum`. A pipe gives so few bytes in one piece (pipe(7))."""


class FrameSum(NamedTuple):
    """Of the frame that has this checksum."""

    checksum: int
    records: int
    digest: bytes
    has_wanted: bool


class _Share(msgspec.Struct, frozen=True):
    """Each `step`-th frame of a file, from `first` on."""

    path: bytes
    first: int
    step: int
    wanted: frozenset[bytes]


def sum_of(frame: Frame, wanted: frozenset[bytes]) -> FrameSum:
    """`wanted`: keys that the caller looks for. Raises Damaged."""
    records, digest = records_in(unpacked(frame)), Digest()
    digest.add_records(records)
    has_wanted = not wanted.isdisjoint(map(itemgetter(0), records))
    return FrameSum(frame.checksum, len(records), digest.value, has_wanted)


def sums_by_children(path: Path, wanted: frozenset[bytes], is_busy: bool) -> Generator[FrameSum, None, None]:
    """Of the frames in their order. It gives none of a small file, and no more once a process has failed: the caller
    sums up the others, and so finds what is wrong with the file. `is_busy`: the caller has other work
    meanwhile. For a thread, and to be closed. Raises OSError."""
    busy_cores = 1 if is_busy else 0
    count = min(_cores() - busy_cores, _CHILDREN_MAX, path.stat().st_size // _SHARE_BYTES)
    if count + busy_cores < 2:
        return
    shares = [_Share(os.fsencode(path), first, count, wanted) for first in range(count)]
    try:
        with ExitStack() as stack:
            for pipe in cycle([_start(share, stack) for share in shares]):
                yield FrameSum(*_ANSWER.unpack(_read_answer(pipe)))
    except OSError as error:
        log.warning(event("a process that checks a copy has failed", reason=error, action="going on without it"))


def _cores() -> int:
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1


def _start(share: _Share, stack: ExitStack) -> int:
    """The descriptor of its output. It ends with the stack. Raises OSError."""
    command = [*command_of(__name__), msgspec.json.encode(share).decode()]
    # A session of its own, since Ctrl-C is for this process.
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True)
    stack.enter_context(child)
    stack.callback(child.kill)
    assert child.stdout is not None
    return child.stdout.fileno()


def _read_answer(pipe: int) -> bytes:
    """Raises OSError where none comes."""
    waiting = select.poll()
    waiting.register(pipe, select.POLLIN)
    if not waiting.poll(_PATIENCE_S * 1000):
        raise TimeoutError(f"it has said nothing for {_PATIENCE_S:g} s")
    if len(answer := os.read(pipe, _ANSWER.size)) != _ANSWER.size:
        raise ChildProcessError("it has ended before its last frame")
    return answer


def _main() -> None:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    gc.disable()  # it makes no cycles
    share = msgspec.json.decode(sys.argv[1], type=_Share)
    with Path(os.fsdecode(share.path)).open("rb") as file, suppress(Damaged):  # the parent meets that, too
        read_header(file)
        for frame in islice(PackedFrames(file), share.first, None, share.step):
            os.write(sys.stdout.fileno(), _ANSWER.pack(*sum_of(frame, share.wanted)))


if __name__ == "__main__":
    _main()
