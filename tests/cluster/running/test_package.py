"""The wheel in an environment that has what it asks for and nothing else, far from any checkout."""

from __future__ import annotations

import subprocess
import sys
import zipfile
from importlib.metadata import distribution, distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.deadline import DEADLINE_S

SOURCES = ("dfs", "dfslib", "*.py", "pyproject.toml", "README.md", "LICENSE")
RUN = """
import runpy, sys
sys.path.append(sys.argv[1])
del sys.argv[:2]
runpy.run_module("dfs", run_name="__main__", alter_sys=True)
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Built from a clone, as users have it."""
    folder = tmp_path_factory.mktemp("wheel")
    files = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *SOURCES],
        cwd=ROOT, check=True, capture_output=True, text=True,
    ).stdout  # fmt: skip
    for name in filter(None, files.split("\0")):
        if not name.startswith(("tests/", "bench/")):
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes((ROOT / name).read_bytes())
    command = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "--no-index"]
    subprocess.run([*command, "-w", "dist", "."], cwd=folder, check=True, timeout=DEADLINE_S)
    return next((folder / "dist").glob("dfs-*.whl"))


@pytest.fixture(scope="module")
def bare(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder of packages: the wheel's, and what it requires without an extra."""
    folder = tmp_path_factory.mktemp("bare")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder)
    pending, seen = ["dfs"], set[str]()
    while pending:
        name = pending.pop()
        found = next(iter(distributions(name="dfs", path=[str(folder)])), None) if name == "dfs" else distribution(name)
        assert found is not None
        for top in {Path(str(file)).parts[0] for file in found.files or ()} if name != "dfs" else ():
            if top not in ("..", "__pycache__", "bin") and not (folder / top).exists():
                (folder / top).symlink_to(Path(str(found.locate_file(top))))
        for text in found.requires or ():
            requirement = Requirement(text)
            wanted = requirement.marker is None or requirement.marker.evaluate({"extra": ""})
            if wanted and requirement.name not in seen:
                seen.add(requirement.name)
                pending.append(requirement.name)
    return folder


def run(bare: Path, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-I", "-S", "-c", RUN, str(bare), "dfs", *words],
        cwd=bare.parent, capture_output=True, text=True, timeout=DEADLINE_S,
    )  # fmt: skip


def test_nothing_lands_in_site_packages_under_a_name_that_others_have(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = {name.partition("/")[0] for name in archive.namelist()}
        assert "dfs/py.typed" in archive.namelist()
    assert {name for name in names if not name.endswith(".dist-info")} == {"dfs", "dfslib", "http_client.py"}


def test_the_command_and_the_client_work_without_the_servers_packages(bare: Path, cluster: Cluster) -> None:
    assert run(bare, "--url", cluster.url, "mkdir", "-p", "/from-the-wheel").returncode == 0
    shown = run(bare, "--url", cluster.url, "ls", "/")
    assert "from-the-wheel" in shown.stdout, shown.stderr
    refused = run(bare, "up", "--data", str(bare.parent / "var"))
    assert refused.returncode == 1
    assert refused.stderr.count("\n") == 1 and "dfs[server]" in refused.stderr


def test_the_client_is_imported_where_there_is_no_posix(bare: Path) -> None:
    script = (
        "import sys; sys.path.append(sys.argv[1]); "
        "sys.modules.update(dict.fromkeys(('fcntl', 'grp', 'pwd', 'resource', 'termios'))); "
        "from dfs import HttpNameNode; import dfslib.cli.ls, dfslib.cli.put, dfslib.cli.get; "
        "import dfs; assert dfs.__version__ and {'HttpNameNode', 'AsyncNameNode'} <= {*dir(dfs)}"
    )
    subprocess.run([sys.executable, "-I", "-S", "-c", script, str(bare)], check=True, timeout=DEADLINE_S)
