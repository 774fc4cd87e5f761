"""The child process that checks a store, so that damage which crashes a reader does not crash the namenode.

It reads one `Order` from standard input and writes lines of JSON to standard output. The parent holds standard input
open, so the child exits when the parent does.
"""

from __future__ import annotations

import contextlib
import os
import select
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from dfslib.namenode.store.checkpoint import build_store
from dfslib.namenode.store.checkpoint_format import Damaged, Header
from dfslib.namenode.store.store_check import Verdict, check_store, quick_check
from dfslib.runtime.disk import Disk
from dfslib.runtime.parent_death import die_with_parent
from dfslib.runtime.system import DISK, EXECUTOR

_NICE: Final = 10
"""Leaves the CPU to requests."""
_REST_S: Final = 0.002
"""The pause after each MiB while the store is read into the page cache. At full speed, the slowest requests take two to
three times as long. It adds a tenth to a check; longer pauses would exhaust the undo log and delay a stop.
"""
_READ_BYTES: Final = 1 << 16


class Order(msgspec.Struct, frozen=True):
    """The request that the parent sends to the checking process, from `Checker.check` or `Checker.build`.

    `checkpoint` and `header` describe a checkpoint to write, `source` one to build the store from first. `undo` is an
    inherited descriptor (undo.py).
    """

    folder: str
    whole: bool
    at_rest: bool
    in_turn: bool
    checkpoint: str = ""
    header: Header | None = None
    source: str = ""
    undo: int | None = None


class Progress(msgspec.Struct, frozen=True, tag=True):
    """The number of keys read so far."""

    keys: int


class Done(msgspec.Struct, frozen=True, tag=True):
    verdict: Verdict


class Refused(msgspec.Struct, frozen=True, tag=True):
    """The check could not finish, for example because the checkpoint could not be written."""

    reason: str


Line = Progress | Done | Refused


def main() -> None:
    die_with_parent()
    line = _read_line()
    if not line.endswith(b"\n"):  # the parent exited before it sent the order
        sys.exit(1)
    order = msgspec.json.decode(line, type=Order)
    if select.select([0], [], [], 0)[0]:  # the parent has exited since; another namenode may own the folder
        sys.exit(1)
    EXECUTOR.thread(_exit_with_parent, "parent", daemon=True).start()
    if order.in_turn:
        with contextlib.suppress(OSError):
            os.nice(_NICE)
    answer(order, _write_line, DISK, partial(EXECUTOR.event().wait, _REST_S if order.in_turn else 0))


def answer(
    order: Order, write: Callable[[bytes], object], disk: Disk, rest: Callable[[], object] = lambda: None
) -> None:
    """Run the requested store check, and pass its progress and result to `write` as lines of JSON.

    `rest` is called after each MiB that is read ahead, for throttling.
    """

    def send(line: Line) -> None:
        write(msgspec.json.encode(line) + b"\n")

    try:
        verdict = _execute(order, lambda keys: send(Progress(keys)), disk, rest)
    except OSError as error:
        send(Refused(str(error)))
    else:
        send(Done(verdict))


def _execute(order: Order, progress: Callable[[int], None], disk: Disk, rest: Callable[[], object]) -> Verdict:
    """Check the store, after building it from a checkpoint if requested. Raises OSError."""
    folder = Path(order.folder)
    if order.source:
        try:
            build_store(Path(order.source), folder, disk)
        except Damaged as error:
            return Verdict(str(error))
    if not order.whole:
        return quick_check(folder)
    checkpoint = (order.header, Path(order.checkpoint)) if order.header is not None else None
    return check_store(folder, disk, progress, at_rest=order.at_rest, checkpoint=checkpoint, undo=order.undo, rest=rest)


def _read_line() -> bytes:
    """Read one line from standard input, bypassing Python's buffer.

    The thread in `_exit_with_parent` would hold that buffer's lock at exit.
    """
    line = b""
    while not line.endswith(b"\n") and (piece := os.read(0, _READ_BYTES)):
        line += piece
    return line


def _write_line(line: bytes) -> None:
    try:
        sys.stdout.buffer.write(line)
        sys.stdout.buffer.flush()
    except BrokenPipeError:  # the parent has exited
        os._exit(1)


def _exit_with_parent() -> None:
    """Exit the process when the parent closes standard input.

    This covers what `die_with_parent` does not: systems other than Linux, and a parent that restarts by exec.
    """
    while os.read(0, 1):
        pass
    os._exit(1)


if __name__ == "__main__":
    main()
