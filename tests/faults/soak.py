"""Trials with ever new seeds for a given time: `make soak MINUTES=30`. Ends at the first broken promise.

The folder of a trial that fails is kept, with the servers' logs; its seed repeats it: DFS_SEED=... make soak,
with TRIAL=group, redis or postgres where it was of that kind.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.faults.database_trial import PAIRS, breakable_database
from tests.faults.database_trial import run_trial as run_database_trial
from tests.faults.group_trial import breakable_group
from tests.faults.group_trial import run_trial as run_group_trial
from tests.faults.nemesis import ALL, SLOW, Harm, quick
from tests.faults.trial import breakable_cluster, run_trial

TRIAL_S = 120.0
TURNS = {
    "any": ("single", "group", "redis", "single", "group", "postgres"),
    "group": ("group",),
    "database": tuple(PAIRS),
    **{kind: (kind,) for kind in PAIRS},
}
"""The kinds of trials that take turns, by the name that `--trial` has for them."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30.0, help="how long (default: 30)")
    parser.add_argument("--harm", action="append", help="only this one; may be repeated", choices=sorted(ALL))
    parser.add_argument("--trial", choices=TURNS, default="any", help="only trials of this kind (default: all in turn)")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # what was begun is ended
    harms = [ALL[name] for name in args.harm] if args.harm else None
    end = time.monotonic() + args.minutes * 60
    kinds = itertools.cycle(("single",) if harms and args.trial == "any" else TURNS[args.trial])
    trials = 0
    while time.monotonic() < end:
        seed = int(os.environ.get("DFS_SEED") or random.randrange(1 << 32))
        trials += 1
        kind = next(kinds)
        print(f"trial {trials} ({kind}), {max(0, end - time.monotonic()) / 60:.0f} minutes left", flush=True)
        folder = Path(tempfile.mkdtemp(prefix="dfs-soak-"))
        seconds = min(TRIAL_S, max(10.0, end - time.monotonic()))
        try:
            trial(kind, folder, seed, seconds, harms)
        except (AssertionError, OSError) as error:
            print(f"{type(error).__name__}: {error}", flush=True)
            print(f"seed {seed} failed; logs are in {folder}", flush=True)
            return 1
        shutil.rmtree(folder)
    print(f"{trials} trials, nothing lost", flush=True)
    return 0


def trial(kind: str, folder: Path, seed: int, seconds: float, harms: Sequence[Harm] | None) -> None:
    """With all that can be done here, unless a single namenode is given `harms`. Raises AssertionError, OSError."""
    if kind == "single":
        with breakable_cluster(folder) as (cluster, means):
            run_trial(cluster, seed, seconds, means, harms or [*quick(means), *SLOW])
    elif kind == "group":
        with breakable_group(folder) as (group, of_group):
            run_group_trial(group, seed, seconds, of_group)
    else:
        with breakable_database(folder, kind) as (group, pair, of_group):
            run_database_trial(group, pair, seed, seconds, of_group)


if __name__ == "__main__":
    sys.exit(main())
