"""Colours as ls has them, and where there are none."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from dfslib.cli.colours import Colours
from tests.unit.cli.command import Run
from tests.unit.client.fake_cluster import FakeCluster

_MODES = {
    "plain": 0o644, "run": 0o755, "suid": 0o4755, "sgid": 0o2755, "x.tar": 0o644, "x.tar.gz": 0o644, "run.tar": 0o755,
}  # fmt: skip


@pytest.mark.skipif(shutil.which("ls") is None, reason="there is no ls")
@pytest.mark.parametrize("colours", ["", "di=35:*.tar=31:*.gz=1;32:ex=00", "ln=target:fi=33"])
def test_colours_are_those_of_ls(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, colours: str
) -> None:
    cluster.mkdir("/d")
    for name, mode in _MODES.items():
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode)
        cluster.put(f"/d/{name}", b"", mode=mode)
    for name, mode in {"dir": 0o755, "sticky": 0o1755, "open": 0o777, "tmp": 0o1777}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(mode)
        cluster.mkdir(f"/d/{name}", mode=mode)
    monkeypatch.setenv("LS_COLORS", colours)
    monkeypatch.setenv("LC_ALL", "C")
    monkeypatch.setenv("TERM", "xterm")  # without LS_COLORS, ls uses colours only on terminals that it knows
    shown = subprocess.run(["ls", "-1", "--color=always", tmp_path], capture_output=True, text=True, check=True).stdout
    assert run("ls", "--color", "/d").out.splitlines() == shown.replace("\033[0m\033[", "\033[").splitlines()


def test_where_there_are_none(run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.mkdir("/d")
    assert run("ls").out == "d\n"
    assert "\033[01;34md" in run("tree", "--color=always").out
    monkeypatch.setattr("dfslib.cli.invocation.Invocation.on_terminal", True)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    assert run("ls").out == "\033[01;34md\033[0m\n"
    assert run("ls", "--color=never").out == "d\n"
    monkeypatch.setenv("NO_COLOR", "1")
    assert run("ls").out == "d\n"
    assert Colours("auto", True, {"TERM": "dumb"}).paint("x", None) == "x"  # type: ignore[arg-type]


def test_the_man_page_is_one(run: Run, tmp_path: Path) -> None:
    page = run("help", "--man").out
    assert page.startswith(".TH DFS 1")
    assert ".SS find" in page
    if shutil.which("groff"):
        (tmp_path / "dfs.1").write_text(page)
        told = subprocess.run(["groff", "-man", "-ww", "-z", tmp_path / "dfs.1"], capture_output=True, text=True)
        assert (told.returncode, told.stderr) == (0, "")
