"""Two tenants on real small disks: one cannot erase the other's history or fill the cluster with its own."""

from __future__ import annotations

import errno
import json
import os
import subprocess

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.blocks.test_free_space import MIB, on_disks, pytestmark
from tests.cluster.clients.test_cli import DFS
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.history.test_quotas import fails

__all__ = ["on_disks", "pytestmark"]


class Tenants:
    def __init__(self, cluster):
        self.url, self.token = cluster.url, make_admin(cluster)
        self.admin = HttpNameNode(self.url, token=self.token)
        self.admin.mkdir_project("/papers", 20 * MIB)
        self.admin.mkdir_project("/builds", 10 * MIB)
        self.papers, self.builds = (
            HttpNameNode(self.url, token=self.admin.create_token(path).token) for path in ("/papers", "/builds")
        )

    def run(self, *arguments):
        env = {**os.environ, "DFS_URL": self.url, "DFS_TOKEN": self.token}
        return subprocess.run([*DFS, *arguments], env=env, capture_output=True, text=True, check=False)

    def history_mib(self):
        return {one.path: one.history_bytes // MIB for one in self.admin.projects()}


@pytest.fixture
def tenants(on_disks):
    made = Tenants(on_disks([(60, 1), (60, 1)]))
    with made.admin, made.papers, made.builds:
        yield made
        assert [problem for problem in made.admin.fsck().problems if problem.kind == "metadata"] == []


def test_churn_costs_only_its_own_history(tenants):
    tenants.papers.write_bytes("/papers/thesis", os.urandom(2 * MIB))
    tenants.papers.rm("/papers/thesis")
    for _ in range(8):
        tenants.builds.write_bytes("/builds/image", os.urandom(9 * MIB))

    def has_settled():
        kept = len(tenants.builds.history("/builds/image").versions) - 1
        return kept in (3, 4) and tenants.history_mib() == {"/papers": 2, "/builds": 9 * kept}

    wait_until(has_settled, "the headroom is free, and the rest is measured")
    tenants.papers.undelete("/papers/thesis", to="/papers/back")
    tenants.papers.rm("/papers/back")
    wait_until(lambda: tenants.history_mib()["/papers"] == 2, "the copy has become a version")
    assert "history_evicted" in str(tenants.admin.status().health.findings)
    assert "/builds" not in str(tenants.papers.status().health.findings)
    assert [line.split()[-1] for line in tenants.run("df", "-h").stdout.splitlines()[-2:]] == ["/builds", "/papers"]
    assert tenants.run("du", "-sb", "--history", "/papers").stdout == f"0\t{2 * MIB}\t/papers\n"
    assert tenants.run("quota", "ls", "/papers").stdout.split()[-2:] == ["2.0M", "/papers"]
    assert json.loads(tenants.run("df", "--json", "/papers").stdout)["snapshot_bytes"] == 2 * MIB


def test_restores_and_syncs_name_the_evicted_files(tenants, tmp_path):
    admin = tenants.admin
    admin.tee("/tree/small", b"small", parents=True)
    admin.write_bytes("/tree/large", b"older")
    admin.write_bytes("/tree/large", os.urandom(40 * MIB))
    admin.rm("/tree", recursive=True)
    admin.write_bytes("/filler", bytes(30 * MIB))
    source = admin.history("/tree").versions[0].source
    with fails(errno.EIO, "deleted from history"):
        admin.read_bytes(f"{source}/large")
    admin.tee("/copy/large", b"good", parents=True)
    (tmp_path / "local").mkdir()
    (tmp_path / "local/large").write_bytes(b"good")
    for command in (
        ("undelete", "/tree"),
        *(("sync", "--delete", f"dfs:{source}", to) for to in ("dfs:/copy", str(tmp_path / "local"))),
    ):
        done = tenants.run(*command)
        assert (done.returncode, "/large: " in done.stderr, "to free space" in done.stderr) == (1, True, True), done
    assert admin.read_bytes("/copy/large") == (tmp_path / "local/large").read_bytes() == b"good"
    assert admin.read_bytes("/tree/small") == admin.read_bytes("/copy/small") == (tmp_path / "local/small").read_bytes()


def test_a_tenants_snapshots_count_towards_its_quota(tenants):
    builds, first = tenants.builds, os.urandom(6 * MIB)
    builds.write_bytes("/builds/file", first)
    builds.create_snapshot("/builds", "first")
    builds.write_bytes("/builds/file", os.urandom(6 * MIB))
    with fails(errno.EDQUOT, "its snapshots hold 6,291,456"):
        builds.create_snapshot("/builds", "second")
    with fails(errno.EDQUOT, "its snapshots hold 6,291,456"):
        builds.write_bytes("/builds/more", bytes(MIB))
    assert tenants.run("quota", "ls", "/builds").stdout.splitlines()[1].split()[:3] == ["12M", "10M", "120%"]
    saved_as = builds.rollback("/builds", "first").saved_as
    assert builds.read_bytes("/builds/file") == first
    tenants.admin.delete_snapshot("/builds", saved_as)
    builds.write_bytes("/builds/more", bytes(MIB))


def test_data_that_others_retain_is_not_charged(tenants):
    tenants.admin.mkdir("/home")
    with HttpNameNode(tenants.url, token=tenants.admin.create_token("/home").token) as outsider:
        tenants.builds.write_bytes("/builds/file", os.urandom(6 * MIB))
        outsider.create_snapshot("/home", "whole-tree")
    tenants.papers.write_bytes("/papers/file", os.urandom(15 * MIB))
    tenants.papers.create_snapshot("/papers", "own")
    tenants.admin.create_snapshot("/papers", "backup")
    for client, path, mib in ((tenants.builds, "/builds", 6), (tenants.papers, "/papers", 15)):
        client.rm(f"{path}/file")
        client.write_bytes(f"{path}/other", bytes(mib * MIB))
    tenants.admin.delete_snapshot("/papers", "backup")
    found = {one.path: (one.kept_bytes // MIB, one.charged_bytes // MIB) for one in tenants.admin.projects()}
    assert found == {"/builds": (6, 0), "/papers": (15, 15)}
