"""A checkout in which `make setup` has not run, or did not finish."""

from __future__ import annotations

import os
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tests.cluster.harness.real_cluster import ROOT
from tests.deadline import DEADLINE_S

PLAIN_PYTHON = Path(sys.base_prefix, "bin", "python3")


def checkout(folder: Path) -> Path:
    """The files of a checkout without its `.venv`."""
    folder.mkdir()
    for name in ("dfs.py", "server.py", "Makefile", "pyproject.toml", "requirements", "dfslib"):
        (folder / name).symlink_to(ROOT / name)
    for script in ("dfs.py", "server.py"):  # these look beside themselves
        (folder / script).unlink()
        (folder / script).write_bytes((ROOT / script).read_bytes())
    return folder


def run(*command: str | Path) -> subprocess.CompletedProcess[str]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("PYTHON", "VIRTUAL_ENV"))}
    return subprocess.run(command, env=kept, capture_output=True, text=True, timeout=DEADLINE_S)


@pytest.mark.parametrize(("script", "arguments"), [("dfs.py", ["ls"]), ("server.py", [])], ids=["dfs.py", "server.py"])
def test_what_is_not_set_up_says_how_to(tmp_path: Path, script: str, arguments: list[str]) -> None:
    folder = checkout(tmp_path / "a checkout")
    done = run(PLAIN_PYTHON, "-IS", folder / script, *arguments)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1), done.stderr
    assert done.stderr.startswith(f"{script}: the Python package ")
    assert done.stderr.endswith(f" is not installed yet; run: make -C '{folder}' setup\n")

    venv.create(folder / ".venv", symlinks=True)
    assert run(PLAIN_PYTHON, folder / script, *arguments).stderr.endswith(f"; run: make -C '{folder}' clean setup\n")

    venv.create(tmp_path / "other", symlinks=True)
    other = run(tmp_path / "other" / "bin" / "python", folder / script, *arguments).stderr
    assert other.endswith(f" is not installed in {tmp_path / 'other'}; end that environment with: deactivate\n")


def test_an_environment_that_is_half_made_is_made_anew(tmp_path: Path) -> None:
    """Without Debian's python3-venv, `python3 -m venv` fails and leaves one that has no pip."""
    folder = checkout(tmp_path / "checkout")
    venv.create(folder / ".venv", symlinks=True)
    (folder / "requirements").unlink()
    (folder / "requirements").mkdir()
    (folder / "requirements" / "runtime.lock").touch()  # nothing to download
    run("make", "-C", folder, "setup", f"PYTHON={PLAIN_PYTHON}")
    assert run(folder / ".venv" / "bin" / "python", "-m", "pip", "--version").returncode == 0
