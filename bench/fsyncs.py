"""Compare the latency and CPU time of appending 4 KiB and calling fsync.

    python -m bench.fsyncs DISK NAME=DIRECTORY[:PID,...] ...

The PIDs are the processes that serve the directory. Ratios are to the last directory. The baseline does the disk work
of one DFS append in the directory DISK: a synced overwrite, then a synced append.
"""

from __future__ import annotations

import os
import random
import statistics
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from typing import BinaryIO, Final

from bench.load import FileSystem, cpu_s, timed

_PIECE: Final = os.urandom(4096)
_TIMES: Final = 300
_ROUNDS: Final = 7


def append(file: BinaryIO) -> None:
    file.write(_PIECE)
    os.fsync(file.fileno())


def disks_alone(stack: ExitStack, disk: Path) -> Callable[[], None]:
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=disk))
    own = stack.enter_context((Path(folder) / "own").open("wb", buffering=0))
    for _ in range(2 * _TIMES):
        own.write(bytes(len(_PIECE)))
    log = stack.enter_context((Path(folder) / "log").open("ab", buffering=0))
    numbers = count()

    def work() -> None:
        os.pwrite(own.fileno(), 2 * _PIECE, next(numbers) % _TIMES * 2 * len(_PIECE))
        os.fdatasync(own.fileno())
        append(log)

    return work


def measure(work: Callable[[], None], processes: list[int]) -> tuple[float, float]:
    """Return the median seconds and the mean CPU seconds of one call of `work`."""
    before = cpu_s(*processes)
    seconds = statistics.median(timed(work) for _ in range(_TIMES))
    return seconds, (cpu_s(*processes) - before) / _TIMES


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    with ExitStack() as stack:
        works: dict[str, tuple[Callable[[], None], list[int]]]
        works = {"the two synced writes alone": (disks_alone(stack, Path(sys.argv[1])), [os.getpid()])}
        for served in map(FileSystem.parse, sys.argv[2:]):
            file = stack.enter_context(tempfile.NamedTemporaryFile("ab", buffering=0, dir=served.folder))
            works[served.name] = partial(append, file), served.processes
        found: dict[str, list[tuple[float, float]]] = {name: [] for name in works}
        for _ in range(_ROUNDS):
            for name in random.sample(list(works), len(works)):
                found[name].append(measure(*works[name]))
    last = list(found)[-1]
    print(f"load {os.getloadavg()[0]:.0f}\n\n| where | ms | rate to {last} | CPU ms |\n|---|---|---|---|")
    for name, figures in found.items():
        ratio = statistics.median(other[0] / one[0] for one, other in zip(figures, found[last], strict=True))
        seconds, cpu = (statistics.median(column) for column in zip(*figures, strict=True))
        print(f"| {name} | {seconds * 1e3:.2f} | {ratio:.2f} | {cpu * 1e3:.2f} |")


if __name__ == "__main__":
    main()
