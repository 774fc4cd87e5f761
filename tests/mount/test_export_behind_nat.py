"""A machine behind a firewall that lets no connection in: mounts have its folder through the namenode."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.real_cluster import ROOT, Cluster, wait_until
from tests.faults.network import AVAILABLE, Network
from tests.mount.real_mount import MakeMount, attempt, run
from tests.mount.test_locks import Hold, hold

__all__ = ["hold"]
pytestmark = pytest.mark.skipif(not AVAILABLE, reason="namespaces need root, iproute2 and nftables")


class Scene(NamedTuple):
    cluster: Cluster
    exporter: Exporter
    network: Network


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    cluster = Cluster(tmp_path_factory.mktemp("nat"), 0, DFS_SUSPECT_AFTER="3")
    exporter = Exporter(cluster, "/alice:rw")
    with ExitStack() as stack:
        network = Network([cluster.namenode, exporter])
        stack.callback(network.close)
        network.hide(exporter)
        cluster.url = exporter.env["DFS_NAMENODE_URL"] = f"{cluster.namenode.url}/"
        stack.callback(cluster.stop)
        cluster.start()
        exporter.start()
        stack.callback(exporter.stop)
        yield Scene(cluster, exporter, network)


def test_files_locks_and_changes(scene: Scene, make_mount: MakeMount, hold: Hold, tmp_path: Path) -> None:
    root, here = scene.exporter.root, make_mount(scene.cluster.url).path / "alice"
    assert attempt(["curl", "-sm", "0.3", scene.exporter.url]).returncode == 28, "nobody reaches it"
    assert " relayed" in attempt([sys.executable, str(ROOT / "dfs.py"), "status", "--url", scene.cluster.url]).stdout
    (tmp_path / "long").write_bytes(os.urandom(9 << 20))
    run(f"cp {tmp_path}/long {here}/theirs && cmp {tmp_path}/long {root}/theirs")
    run(f"cp {tmp_path}/long {root}/own && curl -sSL {scene.cluster.url}fs/alice/own | cmp - {root}/own")
    wait_until((here / "own").exists, "a new name is seen")
    run(f"cmp {here}/own {root}/own; ls -l {here}; : > {root}/own")
    wait_until(lambda: (here / "own").stat().st_size == 0, "the mount is told")
    assert hold(here / "locked").said() == "locked"
    assert hold(root / "locked").said() == "errno 11"


def test_cut_off_it_is_away_and_comes_back(scene: Scene, make_mount: MakeMount) -> None:
    mount = make_mount(scene.cluster.url)
    (scene.exporter.root / "f").write_text("theirs")
    assert run("cat alice/f", mount.path) == "theirs"
    come_back = scene.network.cut(scene.exporter)
    try:
        done = attempt("cat alice/f & mkdir ours; ls; wait; ls alice", mount.path, LC_ALL="C")
        assert (done.stdout, done.stderr.count("Input/output error")) == ("alice\nours\n", 2), done
    finally:
        come_back()
    wait_until(lambda: attempt("cat alice/f", mount.path).stdout == "theirs", "it is there again")


def test_who_lost_a_lock_is_told_through_the_namenode(scene: Scene, make_mount: MakeMount, hold: Hold) -> None:
    mount = make_mount(scene.cluster.url)
    assert hold(mount.path / "alice/lost").said() == "locked"
    scene.exporter.kill()
    scene.exporter.start()
    wait_until(lambda: "locks lost" in mount.log.read_text(), "the mount hears of it")
