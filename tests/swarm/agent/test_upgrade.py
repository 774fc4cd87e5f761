"""Deploying a newer image, with another stored format and a longer protocol, stops no container."""

from __future__ import annotations

import itertools
import shutil

import pytest

from tests.cluster.harness.next_release import NEXT_FORMAT, make_next_release
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.swarm.agent.swarm import DFS_IMAGE, SLOW_S, on_all, saved_image
from tests.swarm.databases import Database

NEXT_IMAGE = "localhost/dfs:next"


@pytest.fixture
def next_image(tmp_path, images):
    """An archive with the image of the next release."""
    checkout = make_next_release(tmp_path / "next")
    shutil.copytree(ROOT / "requirements", checkout / "requirements")
    shutil.copy(ROOT / "Dockerfile", checkout)
    return saved_image(tmp_path, checkout, NEXT_IMAGE)


def test_postgres_keeps_running_through_an_upgrade(next_image, make_swarm, capsys):
    swarm = make_swarm("manager", "worker")
    manager, worker = swarm.hosts
    on_all(swarm.hosts, lambda host: host.docker("load", "--input", next_image))
    old_id, new_id = (worker.docker("inspect", "--format", "{{.Id}}", one) for one in (DFS_IMAGE, NEXT_IMAGE))
    swarm.join(worker)
    swarm.deploy()
    database = Database("postgres", swarm)
    swarm.serve(database.name, worker, "--stop-grace-period", "1s", *database.arguments())
    database.wait_for_commits(worker)

    swarm.deploy(DFS_IMAGE=NEXT_IMAGE)
    with swarm.log_in() as admin:
        assert admin.upgrade_status().level == NEXT_FORMAT
    database.wait_for_commits(worker)
    assert len(database.records("started")) == 1
    pause_s = max(b.time_s - a.time_s for a, b in itertools.pairwise(database.records("acknowledged")))
    with capsys.disabled():
        print(f"\nupgrade: the longest pause between commits was {pause_s:.1f} s")

    wait_until(lambda: list(manager.agents().values()) == [new_id], "the unused old agent is removed", SLOW_S, 1)
    agents = {image: name for name, image in worker.agents().items()}
    assert agents.keys() == {old_id, new_id}
    assert (len(worker.mount_processes(agents[old_id])), worker.mount_processes(agents[new_id])) == (1, [])
    worker.docker("volume", "create", "--driver", "dfs", "new")
    worker.hold("new")
    assert len(worker.mount_processes(agents[new_id])) == 1

    manager.docker("service", "rm", database.name)
    wait_until(lambda: list(worker.agents().values()) == [new_id], "the old agent is removed", SLOW_S, 1)
    database.check(worker)
