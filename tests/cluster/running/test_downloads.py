"""A checkout in which downloads lie that are called as modules of Python are, or of packages: none is ever run."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from tests.children import child
from tests.cluster.harness.real_cluster import ROOT, free_ports, wait_until
from tests.deadline import DEADLINE_S

FACES = ("dfs.py", "server.py", "name_node.py", "data_node.py", "export_node.py", "http_client.py")
INSTALLED = ("aiohttp", "lmdb", "msgspec", "requests", "rich", "urllib3", "uvloop")
OPTIONAL = ("aiodns", "brotli", "brotlicffi", "chardet", "simplejson", "sitecustomize", "usercustomize", "dfslib")
"""What is imported where it is there, and here is not."""

NODE = """
from aiohttp import web

class MyNode:
    @classmethod
    def from_env(cls, env):
        return cls()

    def app(self):
        return web.Application()

    async def run_while_serving(self):
        print("my node runs", flush=True)
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The checkout. Whatever of it is run that is not of DFS leaves a line in `run`."""
    folder = tmp_path_factory.mktemp("downloads")
    for name in FACES:
        shutil.copy(ROOT / name, folder)
    shutil.copytree(ROOT / "dfslib", folder / "dfslib", ignore=shutil.ignore_patterns("__pycache__"))
    run = folder / "run"
    for number, name in enumerate(sorted({*sys.stdlib_module_names, *INSTALLED, *OPTIONAL})):
        place = folder / f"{name}.py" if number % 2 or name == "dfslib" else folder / name / "__init__.py"
        place.parent.mkdir(exist_ok=True)
        place.write_text(f"open({str(run)!r}, 'a').write({name!r} + '\\n')\nraise SystemExit({name!r})\n")
    (folder / "my_node.py").write_text(NODE)
    yield folder
    assert not run.exists(), run.read_text()


def environment(**variables: str) -> dict[str, str]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("DFS_", "PYTHON"))}
    return kept | variables


def test_a_cluster_and_its_client(folder: Path) -> None:
    port = free_ports(2)[0]
    url = f"http://127.0.0.1:{port}/"
    dfs = [sys.executable, "dfs.py"]
    command = [*dfs, "up", "--datanodes", "1", "--port", str(port)]
    with (folder / "up.log").open("wb") as log:
        up = subprocess.Popen(command, cwd=folder, env=environment(), stdout=log, stderr=log)
    try:
        wait_until(lambda: up.poll() is not None or b"curl" in (folder / "up.log").read_bytes(), "it tells its address")
        for words in (["put", "-r", "dfslib", "/"], ["get", "-r", "/dfslib", "./again"], ["status"], ["fsck"]):
            done = subprocess.run([*dfs, "--url", url, *words], cwd=folder, env=environment(), capture_output=True)
            assert done.returncode == 0, done.stderr
        for place in (url, f"http://127.0.0.1:{port + 1}/"):
            assert requests.get(f"{place}metrics", timeout=DEADLINE_S).status_code == 200
        script = f"from http_client import HttpNameNode; print(len(HttpNameNode('{url}').ls('/')))"
        command = [sys.executable, "-P", "-c", script]
        assert subprocess.run(command, cwd=folder, env=environment(), stdout=subprocess.PIPE).stdout == b"1\n"
    finally:
        up.send_signal(signal.SIGINT)
        assert up.wait(DEADLINE_S) == 0, (folder / "up.log").read_text()


def test_a_node_class_of_ones_own(folder: Path) -> None:
    """It may lie beside server.py, under a name that is nobody else's."""
    port = str(free_ports(1)[0])
    variables = environment(DFS_NODE_CLASS="my_node.MyNode", DFS_HOST="127.0.0.1", DFS_PORT=port)
    with child([sys.executable, "server.py"], cwd=folder, env=variables, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "my node runs\n"
        server.terminate()
    assert server.returncode == 0
    refused = subprocess.run(
        [sys.executable, "server.py"], cwd=folder, env=environment(DFS_NODE_CLASS="copy.Node"), capture_output=True
    )
    assert refused.returncode == 2
    assert b"cannot be loaded" in refused.stderr


def test_what_a_checkout_imports_is_its_own(folder: Path, tmp_path: Path) -> None:
    """Whatever else is installed, and where Python puts no folder of a script first."""
    older = tmp_path / "dfslib"
    older.mkdir()
    (older / "__init__.py").write_text("raise SystemExit('an older one')")
    for variables in ({"PYTHONPATH": str(tmp_path)}, {"PYTHONSAFEPATH": "1"}):
        for script in FACES[:2]:
            command = [sys.executable, str(folder / script), "--help"]
            done = subprocess.run(command, cwd=tmp_path, env=environment(**variables), capture_output=True)
            assert done.returncode == 0, done.stderr


def test_a_check_of_a_store(folder: Path) -> None:
    """A process of its own that a namenode starts."""
    script = folder / "dfslib" / "runtime" / "checkout.py"
    command = [sys.executable, str(script), "dfslib.namenode.store.check_process"]
    done = subprocess.run(command, cwd=folder, env=environment(), input=b"no order\n", capture_output=True)
    assert b"DecodeError" in done.stderr
    orphan = subprocess.run(command, cwd=folder, env=environment(), input=b"", capture_output=True)
    assert (orphan.returncode, orphan.stderr) == (1, b""), "its namenode was killed before it gave the order"
