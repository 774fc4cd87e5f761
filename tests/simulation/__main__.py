"""Seeds in a row, or one of them again: `python -m tests.simulation --seeds 100`, `--seed 17`."""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Final, NoReturn, TextIO

from tests.simulation.harness import virtual_time

virtual_time.patch()

from dfslib.runtime.checkout import command_of  # noqa: E402 - clocks come first
from tests.simulation import calls  # noqa: E402
from tests.simulation.harness.scenario import serve  # noqa: E402
from tests.simulation.harness.simulation import BROKEN, STUCK_S, Simulation, clear_away, prepare, simulate  # noqa: E402
from tests.simulation.plants import PLANTS  # noqa: E402
from tests.simulation.trials.trial import TRIALS  # noqa: E402

_SEEDS: Final = 1 << 32
_LAST_LINES: Final = 40
_FAILED_SEEDS_MAX: Final = 5
_TOLD_EVERY: Final = 100
"""Seeds, for who looks how far it has come."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seeds", type=_count, default=10, help="how many, one after the other")
    parser.add_argument("--first", type=int, help="the first one; by default any")
    parser.add_argument("--seed", type=int, help="only this one, with all that happens in it")
    parser.add_argument("--seconds", type=float, default=1e9, help="begin no other seed after this time")
    parser.add_argument("--stuck", type=float, default=STUCK_S, help="end a seed after so many true seconds")
    parser.add_argument("--jobs", type=_count, default=len(os.sched_getaffinity(0)), help="so many side by side")
    parser.add_argument("--trial", choices=list(TRIALS), default="any", help="of which kind (trial.py)")
    parser.add_argument("--plant", choices=sorted(PLANTS), help="a fault to be found: the run has to fail")
    parser.add_argument("--scenarios", action="store_true", help="for scenario.py")
    parser.add_argument("--calls", nargs="*", choices=calls.OPERATIONS, help="count calls; list those of these")
    parser.add_argument("--record", action="store_true", help="with --calls: save the counts as the new budget")
    chosen = parser.parse_args()
    prepare()
    if chosen.scenarios:
        serve()
        return 0
    if chosen.calls is not None:
        simulate(chosen.seed or 1, sys.stdout, partial(calls.run, details=chosen.calls, record=chosen.record))
    if chosen.seed is not None:
        return _run(chosen.seed, chosen.trial, chosen.plant, sys.stdout, chosen.stuck)
    first = random.randrange(_SEEDS) if chosen.first is None else chosen.first
    seeds = range(first, first + chosen.seeds)
    return _Runs(seeds, chosen.trial, chosen.plant, time.monotonic() + chosen.seconds, chosen.stuck).run(chosen.jobs)


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is no number from 1 on")
    return int(text)


class _Runs:
    """Each seed in a process of its own, which begins as this one is now."""

    def __init__(self, seeds: range, trial: str, plant: str | None, end_s: float, stuck_s: float) -> None:
        self._seeds = iter(seeds)
        self._trial = trial
        self._plant = plant
        self._began_s = time.monotonic()
        self._end_s = end_s
        self._stuck_s = stuck_s
        self._running: dict[int, int] = {}
        self._done = 0
        self._failed: list[int] = []
        self._unjudged: list[int] = []
        """Those that have not passed, and have found no plant: the timer or a signal has ended them, or they fail
        without the plant, too."""
        self._traces = Path(tempfile.mkdtemp(prefix="dfs-traces-"))

    def run(self, jobs: int) -> int:
        while True:
            while len(self._running) < jobs and self._may_begin() and (seed := next(self._seeds, None)) is not None:
                self._begin(seed)
            if not self._running:
                break
            process, status = os.wait()
            clear_away(process)
            self._ended(self._running.pop(process), os.waitstatus_to_exitcode(status))
        if not self._failed and not self._unjudged:
            self._traces.rmdir()
        self._tell()
        if self._plant is not None:
            print(f"the plant {self._plant} is {'found' if self._failed else 'not found'}")
        return 1 if self._failed or self._unjudged else 0

    def _tell(self) -> None:
        passed_s = time.monotonic() - self._began_s
        unjudged = f", {len(self._unjudged)} without a verdict" if self._unjudged else ""
        print(f"{self._done} seeds in {passed_s:.0f} s, {len(self._failed)} failed{unjudged}", flush=True)

    def _may_begin(self) -> bool:
        if self._plant and self._failed:
            return False
        return len(self._failed) + len(self._unjudged) < _FAILED_SEEDS_MAX and time.monotonic() < self._end_s

    def _begin(self, seed: int) -> None:
        sys.stdout.flush()
        if process := os.fork():
            self._running[process] = seed
            return
        with (self._traces / str(seed)).open("w") as trace:
            _run(seed, self._trial, self._plant, trace, self._stuck_s)

    def _ended(self, seed: int, status: int) -> None:
        self._done += 1
        trace = self._traces / str(seed)
        if status == 0:
            trace.unlink()
            if self._done % _TOLD_EVERY == 0:
                self._tell()
            return
        is_beside_plant = status == BROKEN and self._plant is not None and self._fails_without_plant(seed)
        (self._failed if status == BROKEN and not is_beside_plant else self._unjudged).append(seed)
        print("\n".join(trace.read_text().splitlines()[-_LAST_LINES:]))
        plant = f" --plant {self._plant}" if self._plant else ""
        how = "FAILED" if status == BROKEN else f"ENDED WITHOUT A VERDICT (status {status})"
        how += ", ALSO WITHOUT THE PLANT," if is_beside_plant else ""
        print(f"SEED {seed} {how} after {self._done} seeds; all of its trace: {trace}; again:")
        print(f"    {' '.join(command_of('tests.simulation'))} --trial {self._trial} --seed {seed}{plant}", flush=True)

    def _fails_without_plant(self, seed: int) -> bool:
        sys.stdout.flush()
        if not (process := os.fork()):
            with Path(os.devnull).open("w") as trace:
                _run(seed, self._trial, None, trace, self._stuck_s)
        _, status = os.waitpid(process, 0)
        clear_away(process)
        return status != 0


def _run(seed: int, trial: str, plant: str | None, trace: TextIO, stuck_s: float) -> NoReturn:
    async def work(simulation: Simulation) -> None:
        if plant is not None:
            PLANTS[plant]()
        await TRIALS[trial](simulation)

    simulate(seed, trace, work, stuck_s)


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":  # sets of texts have an order, too
        again = [*command_of("tests.simulation"), *sys.argv[1:]]
        os.execve(sys.executable, again, os.environ | {"PYTHONHASHSEED": "0"})
    sys.exit(main())
