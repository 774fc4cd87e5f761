"""A host of a swarm fails while PostgreSQL and SQLite commit on its volumes, and Swarm starts their replacements."""

from __future__ import annotations

import contextlib
import json
import signal
from datetime import datetime

import pytest

from tests.cluster.harness.real_cluster import wait_until
from tests.swarm.databases import Database


@contextlib.contextmanager
def killed(site, host):
    host.pause()
    site.network.cut(host)  # as in a power cut, no connection is closed
    host.kill()
    yield


@contextlib.contextmanager
def cut_off(site, host):
    reconnect = site.network.cut(host)
    yield
    reconnect()


@contextlib.contextmanager
def paused(site, host):
    host.pause()
    yield
    host.resume()


@contextlib.contextmanager
def engine_killed(site, host):
    host.end_engine(signal.SIGKILL)
    yield


def replaced_at_s(manager, service):
    """Return when Swarm created the service's second task, which must be its last."""
    ids = manager.docker("service", "ps", "--quiet", service).split()
    tasks = json.loads(manager.docker("inspect", "--type", "task", *ids))
    assert len(tasks) == 2, [task["Status"] for task in tasks]
    return max(datetime.fromisoformat(task["CreatedAt"]).timestamp() for task in tasks)


@pytest.mark.parametrize("failure", [killed, cut_off, paused, engine_killed])
def test_databases_follow_their_services_to_another_host(failure, make_site, capsys):
    site = make_site("manager", "old", "new")
    site.form_swarm()
    manager, old, new = site.hosts
    databases = [Database(name, site) for name in ("postgres", "sqlite")]
    manager.docker("node", "update", "--label-add", "databases=true", old.name)
    for database in databases:
        manager.docker(
            "service", "create", "--detach", "--no-resolve-image", "--name", database.name, "--network", "host",
            "--constraint", "node.labels.databases==true", "--env", "HOST={{.Node.Hostname}}", "--restart-delay", "0s",
            "--stop-grace-period", "1h",  # so that only DFS ends the old containers
            *database.arguments(),
        )  # fmt: skip
        database.wait_for_commits(old)
    manager.docker("node", "update", "--label-add", "databases=true", new.name)
    assert old.container_processes()

    with failure(site, old):
        for database in databases:
            database.wait_for_commits(new)
    for database in databases:
        since_s = replaced_at_s(manager, database.name)
        usable_s, serving_s = (
            database.records(event, new)[0].time_s - since_s for event in ("started", "acknowledged")
        )
        with capsys.disabled():
            print(
                f"\n{failure.__name__}, {database.name}: usable after {usable_s:.1f} s, commits after {serving_s:.1f} s"
            )

    wait_until(lambda: not old.container_processes(), "the old containers have ended", pause_s=0.3)
    for database in databases:
        database.wait_for_commits(new)
    containers = new.docker("ps", "--quiet").split()
    manager.docker("service", "rm", *(database.name for database in databases))
    new.docker("kill", *containers)
    for database in databases:
        database.check(manager)
        assert database.writers() == [old.name, new.name]
    assert site.admin.fsck().healthy
