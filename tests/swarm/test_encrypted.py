"""HTTPS on a swarm and on one host. Clients know servers by the names of their hosts; the servers are at addresses that
no certificate names, and know one another by their CA."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from dfslib.cli.main import main
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.swarm import documents, engine
from tests.swarm.compose import Project
from tests.swarm.stack import INSIDE, Stack

_NAME = "dfs-encrypted"
_CONTENT = bytes(range(256)) * 5000
_READ = """
import os, sys
from pathlib import Path
Path("/tmp/ca.crt").write_text(sys.argv[1])
os.environ["DFS_TLS_CA"] = "/tmp/ca.crt"
from http_client import HttpNameNode
with HttpNameNode("https://name:8180/") as dfs:
    print(dfs.cat("/one") == bytes(range(256)) * 5000)
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A manager's, with the project in it. Clients of this process believe the CA that is made there."""
    for name in ("dfs.py", "dfslib", "deploy", "docker-compose.yml"):
        (tmp_path / name).symlink_to(ROOT / name)
    for name in ("DFS_TLS_CA", "REQUESTS_CA_BUNDLE"):
        monkeypatch.setitem(os.environ, name, str(tmp_path / "ca" / "ca.crt"))
    return tmp_path


@pytest.fixture
def stack(on_swarm: str) -> Iterator[Stack]:
    """Not deployed yet; its datanodes are `data` to clients, who are in its network."""
    overlays: list[str | Path] = ["host-ports", "replicas", INSIDE]
    made = Stack(_NAME, on_swarm, overlays, DATA_PORT="0", DATA_REPLICAS="2", INSIDE_PUBLIC_URL="data:8181")
    made.url = made.url.replace("http:", "https:")
    try:
        yield made
    except BaseException:
        print(made.logs())
        raise
    finally:
        made.remove(volumes=True)
        for secret in engine.client().secrets.list(filters={"name": "dfs-tls"}):
            secret.remove()


def test_a_stack_with_secrets(stack: Stack, folder: Path) -> None:
    overlays = " ".join(f"-c {ROOT}/deploy/{name}.yml" for name in ("host-ports", "replicas"))
    here = {
        "10.0.0.1 10.0.0.2 localhost": "localhost name data",
        "tls.yml dfs$": f"tls.yml {overlays} -c {INSIDE} --resolve-image never {_NAME}",
    }
    documents.run(documents.block("./dfs.py ca init"), here, folder, **stack.env)
    stack.wait_alive(2)
    stack.wait_settled()
    use = documents.block("export DFS_TLS_CA")
    assert "alive" in documents.run(use, {"https://10.0.0.1:8180/": stack.url}, folder)
    with HttpNameNode(stack.url) as dfs:
        dfs.tee("/one", _CONTENT, replication=1)
        assert main(["setrep", "all", "/one", "--url", stack.url]) == 0
        wait_until(lambda: dfs.fsck().healthy, "one datanode has fetched a copy from the other", pause_s=0.3)
    assert stack.python(_READ, (folder / "ca" / "ca.crt").read_text()) == "True"


def test_one_host_with_files(image: str, folder: Path) -> None:
    documents.run(documents.block("./dfs.py ca init")[:2], {"10.0.0.1 10.0.0.2 ": ""}, folder)
    project = Project(_NAME, image, ["tls"])
    project.url = project.url.replace("http:", "https:")
    variables = {"COMPOSE_PROJECT_NAME": _NAME} | project.env
    try:
        documents.run(documents.block("chown 8180"), {"docker compose": "docker-compose"}, folder, **variables)
        project.wait_alive()
        with HttpNameNode(project.url) as dfs:
            dfs.tee("/one", _CONTENT)
            assert dfs.cat("/one") == _CONTENT
    finally:
        project.down("--volumes")
