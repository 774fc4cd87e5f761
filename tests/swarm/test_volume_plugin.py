"""Containers use directories of the tree as volumes: the plugin with the engine that it is made for."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.swarm import compose, documents, engine
from tests.swarm.stack import Filters

SOCKET = Path("/run/docker/plugins/dfstest.sock")
"""Where the engine looks; another name than that of a plugin that may run here."""


@pytest.fixture
def project(image: str) -> Iterator[compose.Project]:
    if not Path("/dev/fuse").exists():
        pytest.skip("/dev/fuse is missing: nothing can be mounted here")
    with compose.project("volumes", image) as made:
        made.up()
        yield made


@pytest.fixture
def plugin(project: compose.Project, tmp_path: Path) -> Iterator[None]:
    sockets = engine.client().volumes.get(project.env["LOCAL_VOLUME"]).attrs["Mountpoint"]  # by another name here
    process = subprocess.Popen(
        [
            sys.executable, str(ROOT / "dfs.py"), "--url", project.url, "volume-plugin",
            "--socket", str(SOCKET), "--folder", str(tmp_path),
        ],
        env=os.environ | engine.variables() | {"DFS_LOCAL_SOCKET": sockets},
    )  # fmt: skip
    try:
        wait_until(SOCKET.exists, "the plugin's socket")
        yield
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


_LONG = 20 << 20
_IN_SERVICE = "sh -c 'echo from a service >/data/g && exec sleep 1000'"


def test_containers_share_a_directory_of_the_tree(on_swarm: str, project: compose.Project, plugin: None) -> None:
    create, show, serve = documents.block("cp deploy/dfs-volume-plugin.service")[2:]

    def dfs(*arguments: str) -> str:
        return engine.run([sys.executable, ROOT / "dfs.py", "--url", project.url, *arguments])

    documents.run([create], {"-d dfs": "-d dfstest"})
    try:
        write = "open('/data/f', 'w').write('from a container')"
        engine.command("run", "--rm", "-v", "web:/data", engine.BASE, "python3", "-c", write)
        assert dfs("cat", "/projects/f") == "from a container"
        assert documents.run([show], {"IMAGE": engine.BASE}).split() == ["f"]
        service = f"--detach --no-resolve-image --stop-grace-period 1s --name dfs-web {engine.BASE} {_IN_SERVICE}"
        documents.run([serve], {"volume-driver=dfs": "volume-driver=dfstest", "IMAGE": service})
        wait_until(lambda: "g" in dfs("ls", "/projects").split(), "the service has written", pause_s=0.5)
        assert dfs("cat", "/projects/g") == "from a service\n"
        options = {"auth": ("", project.token), "timeout": DEADLINE_S}
        requests.put(f"{project.url}fs/projects/g", b"x" * _LONG, **options).raise_for_status()
        read = "print(open('/data/g').read().count('x'))"
        assert int(engine.command("run", "--rm", "-v", "web:/data", engine.BASE, "python3", "-c", read)) == _LONG
        metrics = requests.get(f"http://localhost:{project.env['DATA_PORT']}/metrics", **options).text
        sent = float(metrics.partition("\ndfs_datanode_sent_bytes_total ")[2].split()[0])
        assert sent < _LONG, "it is read from the disk of the datanode's container"
    finally:
        _remove_service("dfs-web")
        engine.client().volumes.get("web").remove()
    assert dfs("ls", "/projects").split() == ["f", "g"]

    commands = documents.block("dfs volume create db")
    listed = documents.run(commands, {"^dfs": f"python {ROOT / 'dfs.py'} --url {project.url}"})
    assert re.search(r"^db +exclusive .* 10G .* /volumes/db$", listed, re.MULTILINE)
    assert re.search(r"^web .* left-behind .* /projects$", listed, re.MULTILINE)


def _remove_service(name: str) -> None:
    for service in engine.client().services.list(filters={"name": name}):
        service.remove()
    label: Filters = {"label": f"com.docker.swarm.service.name={name}"}
    containers = engine.client().containers
    wait_until(lambda: not containers.list(all=True, filters=label, ignore_removed=True), "it is gone", pause_s=0.3)
