"""Clients at work while servers are killed, paused, cut off, filled, wiped and corrupted. `DFS_SEED` repeats a run."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from tests.cluster.harness.real_cluster import wait_until
from tests.faults.database_trial import breakable_database, lose_all_folders, promote
from tests.faults.database_trial import run_trial as run_database_trial
from tests.faults.group_trial import Stage, breakable_group
from tests.faults.group_trial import run_trial as run_group_trial
from tests.faults.nemesis import quick
from tests.faults.trial import breakable_cluster, run_trial

SECONDS = 15.0
GROUP_SECONDS = 8.0


def test_nothing_acknowledged_is_lost(tmp_path: Path) -> None:
    seed = int(os.environ.get("DFS_SEED") or random.randrange(1 << 32))
    with breakable_cluster(tmp_path) as (cluster, means):
        run_trial(cluster, seed, SECONDS, means, quick(means))


def test_a_group_loses_nothing_that_it_has_acknowledged(tmp_path: Path) -> None:
    seed = int(os.environ.get("DFS_SEED") or random.randrange(1 << 32))
    with breakable_group(tmp_path) as (group, means):
        run_group_trial(group, seed, GROUP_SECONDS, means)


@pytest.mark.database
def test_namenodes_lose_nothing_with_their_database_and_their_folders(tmp_path: Path) -> None:
    """It takes PostgreSQL: a Redis goes on without a replica that a busy machine holds up."""
    seed = int(os.environ.get("DFS_SEED") or random.randrange(1 << 32))
    with breakable_database(tmp_path, "postgres") as (group, pair, means):
        first = pair.primary

        def leave_only_the_standby(stage: Stage) -> None:
            """Once: afterwards the clients work until they have done enough."""
            if pair.primary is first:
                with group.client() as dfs:
                    wait_until(lambda: any(dfs.ls(f"/{one.name}") for one in dfs.ls("/")), "a file is written")
                promote(pair, stage)
                lose_all_folders(stage)

        run_database_trial(group, pair, seed, 1.0, means, [leave_only_the_standby])
