"""Containers and engines while the namenode is down or unreachable."""

from __future__ import annotations

import contextlib
import signal
import time

import pytest

from tests.cluster.harness.real_cluster import wait_until
from tests.swarm.databases import Database
from tests.swarm.hosts import IMAGE, PROGRAMS

GRACE_S = 5
OUTAGE_S = 50
"""Longer than the grace, and than the 30 s after which a plain mount returns EIO."""
WRITER = "echo queued > /data/queued; while echo more >> /data/f && sync /data/f; do sleep 0.05; done"


@contextlib.contextmanager
def namenode_killed(site):
    site.cluster.namenode.kill()
    yield
    site.cluster.namenode.start()
    site.wait_serving()


@contextlib.contextmanager
def namenode_cut_off(site):
    """The namenode keeps running, so the hosts' sessions expire."""
    reconnect = site.network.cut(site.cluster.namenode, site.hosts)
    yield
    reconnect()


OUTAGES = pytest.mark.parametrize("outage", [namenode_killed, namenode_cut_off])


def start_writer(site, host, volume):
    """Start a container that writes and syncs all the time, and return its id."""
    host.docker("volume", "create", "-d", "dfs", volume)
    options = ["--detach", "--stop-timeout", "1", *PROGRAMS, "-v", f"{volume}:/data"]
    container = host.docker("run", *options, IMAGE, "sh", "-c", WRITER)
    wait_until(lambda: site.admin.exists(f"/volumes/{volume}/f"), "the container writes", pause_s=0.2)
    return container


@OUTAGES
def test_databases_wait_out_an_outage_while_docker_keeps_working(outage, make_site):
    site = make_site("one", "two", DFS_SESSION_GRACE=str(GRACE_S))
    one, two = site.hosts
    databases = [Database(name, site) for name in ("postgres", "sqlite")]
    containers = []
    for database in databases:
        containers.append(one.docker("run", "--detach", "--env", f"HOST={one.name}", *database.arguments()))
        database.wait_for_commits(one)
    victim = start_writer(site, one, "killed")
    start_writer(site, two, "stopped")

    with outage(site):
        end_s = time.monotonic() + OUTAGE_S
        one.docker("kill", victim)
        assert one.docker("wait", victim) == "137"
        two.end_engine(signal.SIGTERM)
        assert two.container_processes() == []
        assert "Force shutdown" not in two.log("dockerd")
        time.sleep(max(0, end_s - time.monotonic()))

    for database in databases:
        database.wait_for_commits(one)
    for volume in ("killed", "stopped"):
        wait_until(lambda: not site.admin.volume(volume).users, f"{volume} is released", pause_s=0.3)  # noqa: B023
        assert site.admin.cat(f"/volumes/{volume}/queued") == b"queued\n"
    one.docker("kill", *containers)
    two.start_engine()
    for database in databases:
        database.check(two)


@OUTAGES
def test_a_service_without_dfs_volumes_works_during_and_after_an_outage(outage, make_site):
    site = make_site("one")
    site.form_swarm()
    (host,) = site.hosts

    def starts():
        container = host.docker("ps", "--quiet")
        return container and host.attempt("exec", container, "cat", "/data/starts").stdout.count("started")

    with outage(site):
        host.docker(
            "service", "create", "--detach", "--no-resolve-image", "--name", "cache", "--network", "host",
            "--stop-grace-period", "1s", "--mount", "type=volume,source=cache,target=/data", *PROGRAMS,
            IMAGE, "sh", "-c", "echo started >> /data/starts && exec sleep infinity",
        )  # fmt: skip
        wait_until(lambda: starts() == 1, "the service runs", pause_s=0.5)
    host.docker("service", "update", "--detach", "--force", "cache")
    wait_until(lambda: starts() == 2, "the service runs again with its data", pause_s=0.5)
    assert (host.volumes("local"), host.volumes("dfs")) == (["cache"], [])
