"""The process that checks a store, so that a damage that ends whoever reads it ends this one.

Its standard input has an `Order` alone, and is held open by the process that started it: it ends when that one does,
however that came. What it has to say are lines of JSON on its standard output.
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
from dfslib.namenode.store.store_check import Verdict, check_store, look_at_store
from dfslib.runtime.disk import Disk
from dfslib.runtime.parent_death import die_with_parent
from dfslib.runtime.system import DISK, EXECUTOR

_NICE: Final = 10
"""Requests come first."""
_REST_S: Final = 0.002
"""Behind each MiB, while it brings the store into memory: at full speed that has the slowest requests take two to three
times as long. It adds a tenth to a check. Longer rests on slower disks would use up the undo log, and time to stop."""
_READ_BYTES: Final = 1 << 16


class Order(msgspec.Struct, frozen=True):
    """What is to be checked; not `whole`: what is read to open it. `checkpoint` is where a file of it is to be made,
    about which `header` tells; `copy`, where the store itself is copied to, and checked there; `in_turn`: others are
    served meanwhile, and come first; `undo`: a descriptor that the process is started with (metadata/undo.py)."""

    folder: str
    whole: bool
    at_rest: bool
    in_turn: bool
    checkpoint: str = ""
    header: Header | None = None
    source: str = ""
    undo: int | None = None


class Progress(msgspec.Struct, frozen=True, tag=True):
    """So many keys were read."""

    keys: int


class Done(msgspec.Struct, frozen=True, tag=True):
    verdict: Verdict


class Refused(msgspec.Struct, frozen=True, tag=True):
    """It could not be found out: the disk takes no checkpoint, for example."""

    reason: str


Line = Progress | Done | Refused


def main() -> None:
    die_with_parent()
    line = _read_line()
    if not line.endswith(b"\n"):  # the parent has ended before it gave its order
        sys.exit(1)
    order = msgspec.json.decode(line, type=Order)
    if select.select([0], [], [], 0)[0]:  # the parent has ended since, and the folder may be another namenode's
        sys.exit(1)
    EXECUTOR.thread(_end_with_the_parent, "parent", daemon=True).start()
    if order.in_turn:
        with contextlib.suppress(OSError):
            os.nice(_NICE)
    answer(order, _say, DISK, partial(EXECUTOR.event().wait, _REST_S if order.in_turn else 0))


def answer(order: Order, say: Callable[[bytes], object], disk: Disk, rest: Callable[[], object] = lambda: None) -> None:
    """Carry it out, and say each line of the output. `rest`: as of `check_store`; a copy is made without."""

    def tell(line: Line) -> None:
        say(msgspec.json.encode(line) + b"\n")

    try:
        verdict = _carry_out(order, lambda keys: tell(Progress(keys)), disk, rest)
    except OSError as error:
        tell(Refused(str(error)))
    else:
        tell(Done(verdict))


def _carry_out(order: Order, progress: Callable[[int], None], disk: Disk, rest: Callable[[], object]) -> Verdict:
    """Raises OSError."""
    folder = Path(order.folder)
    if order.source:
        try:
            build_store(Path(order.source), folder, disk)
        except Damaged as error:
            return Verdict(str(error))
    if not order.whole:
        return look_at_store(folder)
    checkpoint = (order.header, Path(order.checkpoint)) if order.header is not None else None
    return check_store(folder, disk, progress, at_rest=order.at_rest, checkpoint=checkpoint, undo=order.undo, rest=rest)


def _read_line() -> bytes:
    """Past Python's own buffer, whose lock the thread below would hold when this process ends."""
    line = b""
    while not line.endswith(b"\n") and (piece := os.read(0, _READ_BYTES)):
        line += piece
    return line


def _say(line: bytes) -> None:
    try:
        sys.stdout.buffer.write(line)
        sys.stdout.buffer.flush()
    except BrokenPipeError:  # nobody is there to be told
        os._exit(1)


def _end_with_the_parent() -> None:
    """Where the kernel does not see to that: off Linux, or where the parent starts anew by exec."""
    while os.read(0, 1):
        pass
    os._exit(1)


if __name__ == "__main__":
    main()
