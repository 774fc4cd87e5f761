"""Computes the digest of each frame of a checkpoint, in parallel child processes.

Run as a program, this module is one such child. Its argument is a `_Share` in JSON, and it writes an `_ANSWER` for each
frame. It dies of SIGPIPE when its parent has gone, so it outlives it by one frame at most.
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

from dfslib.namenode.store.checkpoint_format import Damaged, Frame, PackedFrames, read_header, records_in, unpacked
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import event
from dfslib.tree.transactions.hash_chain import HASH_BYTES, Digest

log = logging.getLogger("dfs.checkpoint")

_SHARE_BYTES: Final = 1 << 20
"""The least file size per child. For fewer keys, starting it costs more than it saves."""
_CHILDREN_MAX: Final = 4
"""With more children, loading the store or reading the file is the bottleneck."""
_TIMEOUT_S: Final = 30.0
"""For one frame, which takes a millisecond, and for the child's start."""
_ANSWER: Final = struct.Struct(f"<II{HASH_BYTES}s?")
"""A packed `FrameSum`. It is small enough to pass through a pipe atomically (pipe(7))."""


class FrameSum(NamedTuple):
    """The record count and digest of the frame with this checksum."""

    checksum: int
    records: int
    digest: bytes
    has_wanted: bool


class _Share(msgspec.Struct, frozen=True):
    """The frames that one child process hashes: every `step`-th frame of a file, starting at `first`."""

    path: bytes
    first: int
    step: int
    wanted: frozenset[bytes]


def sum_of(frame: Frame, wanted: frozenset[bytes]) -> FrameSum:
    """Hash a frame's records, and note whether it has one of the `wanted` keys. Raises Damaged."""
    records, digest = records_in(unpacked(frame)), Digest()
    digest.add_records(records)
    has_wanted = not wanted.isdisjoint(map(itemgetter(0), records))
    return FrameSum(frame.checksum, len(records), digest.value, has_wanted)


def sums_by_children(path: Path, wanted: frozenset[bytes], is_busy: bool) -> Generator[FrameSum, None, None]:
    """Hash a checkpoint's frames in child processes, and yield the results in order. Raises OSError.

    Run this generator in a thread, and close it. It yields nothing for a small file, and stops when a child fails. The
    caller then hashes the remaining frames itself, which also reveals any damage. `is_busy` leaves one core to the
    caller.
    """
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
        log.warning(event("a child that verifies a checkpoint failed", reason=error, action="continuing without it"))


def _cores() -> int:
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1


def _start(share: _Share, stack: ExitStack) -> int:
    """Start a child that is killed when the stack closes, and return its output's descriptor. Raises OSError."""
    command = [*command_of(__name__), msgspec.json.encode(share).decode()]
    # In its own session, so that Ctrl-C reaches only the parent.
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True)
    stack.enter_context(child)
    stack.callback(child.kill)
    assert child.stdout is not None
    return child.stdout.fileno()


def _read_answer(pipe: int) -> bytes:
    """Read one packed `FrameSum` from a child's pipe. Raises OSError if the child exits or times out."""
    waiting = select.poll()
    waiting.register(pipe, select.POLLIN)
    if not waiting.poll(_TIMEOUT_S * 1000):
        raise TimeoutError(f"no output for {_TIMEOUT_S:g} s")
    if len(answer := os.read(pipe, _ANSWER.size)) != _ANSWER.size:
        raise ChildProcessError("the hashing process exited before its last frame")
    return answer


def _main() -> None:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    gc.disable()  # this process creates no cycles
    share = msgspec.json.decode(sys.argv[1], type=_Share)
    with Path(os.fsdecode(share.path)).open("rb") as file, suppress(Damaged):  # the parent finds the damage too
        read_header(file)
        for frame in islice(PackedFrames(file), share.first, None, share.step):
            os.write(sys.stdout.fileno(), _ANSWER.pack(*sum_of(frame, share.wanted)))


if __name__ == "__main__":
    _main()
