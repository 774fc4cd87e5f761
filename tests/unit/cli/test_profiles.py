"""Profiles: which namenode is meant, and a file that stays whole."""

from __future__ import annotations

import errno
import stat
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from dfslib.cli import profiles
from tests.cluster.harness.real_cluster import ROOT
from tests.unit.cli.command import Run
from tests.unit.client.fake_cluster import FakeCluster


@pytest.fixture(autouse=True)
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, run: Run) -> Path:
    """The file; nothing else says which namenode is meant."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("DFS_URL")
    monkeypatch.delenv("DFS_PROFILE", raising=False)
    return tmp_path / "dfs" / "profiles.json"


def test_which_namenode_is_meant(run: Run, cluster: FakeCluster, config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.put("/here", b"")
    host = cluster.namenode.url.removeprefix("http://").rstrip("/")
    assert run("profile", "add", "here", host).status == 0
    assert run("profile", "add", "nowhere", "127.0.0.1:1", "--default").status == 0
    assert run("ls").status == 1
    assert run("ls", "--profile", "here").out == run("--profile", "here", "ls").out == "here\n"
    monkeypatch.setenv("DFS_PROFILE", "here")
    assert run("ls").out == "here\n"
    assert run("ls", "--profile", "nowhere").status == 1
    monkeypatch.setenv("DFS_URL", "127.0.0.1:1")
    assert run("ls").status == 1
    assert run("ls", "--profile", "here").out == "here\n"
    monkeypatch.delenv("DFS_URL")
    monkeypatch.delenv("DFS_PROFILE")
    assert run("profile", "default", "here").status == 0
    assert run("ls").out == "here\n"
    assert run("profile", "ls").out == f"* here    {cluster.namenode.url}\n  nowhere http://127.0.0.1:1/\n"
    assert run("profile", "ls", "--json").json[1] == {"name": "nowhere", "url": "http://127.0.0.1:1/", "default": False}
    assert run("profile", "rm", "here").status == 0
    assert run("profile", "ls").out == "  nowhere http://127.0.0.1:1/\n"
    assert stat.S_IMODE(config.stat().st_mode) == 0o600


@pytest.mark.parametrize(
    "words",
    [
        "profile add x", "profile add x ftp://y/", "profile add /x localhost:1", "profile rm x", "profile default x",
        "profile ls x", "profile", "profile add x localhost:1 y", "ls --profile x", "ls --profile x --url localhost:1",
    ],
)  # fmt: skip
def test_what_makes_no_sense_changes_nothing(run: Run, config: Path, words: str) -> None:
    result = run(*words.split())
    assert (result.status, result.out, result.err.count("\n")) == (2, "", 1)
    assert not config.exists()


def test_a_file_that_is_damaged_is_named_and_kept(run: Run, config: Path) -> None:
    config.parent.mkdir()
    for text in ("{", "[]", '{"profiles": {"a": 1}}', "\udcff".encode("utf-8", "surrogateescape").decode("latin-1")):
        config.write_text(text)
        for words in ("ls", "profile ls", "profile add x localhost:1"):
            result = run(*words.split())
            assert (result.status, result.err.count("\n"), str(config) in result.err) == (2, 1, True), (text, words)
        assert config.read_text() == text
    assert run("ls", "--url", "localhost:1").status == 1


def test_a_user_without_a_home_has_no_profiles(monkeypatch: pytest.MonkeyPatch) -> None:
    def none(_path: type[Path]) -> Path:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.setattr(Path, "home", classmethod(none))
    assert profiles.namenode_url(None, None, {}) == "http://localhost:8180/"


def test_a_file_of_another_user_counts_only_where_it_is_asked_for(
    config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(path: Path) -> profiles.Profiles:
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    monkeypatch.setattr(profiles, "read", read)
    assert profiles.namenode_url(None, None, {}) == "http://localhost:8180/"
    with pytest.raises(PermissionError):
        profiles.namenode_url(None, "home", {})


def test_none_is_lost_where_several_add_at_once(config: Path) -> None:
    def add(name: str) -> None:
        with profiles.changing(config) as found:
            found.urls[name] = "http://h/"

    threads = [threading.Thread(target=add, args=(f"p{number}",)) for number in range(20)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(profiles.read(config).urls) == 20


def test_verbose_and_quiet(run: Run, cluster: FakeCluster) -> None:
    cluster.put("/f", b"1\n")
    url = cluster.namenode.url
    command = [sys.executable, str(ROOT / "dfs.py"), "--url", url, "-v", "stat", "/f"]
    shown = subprocess.run(command, capture_output=True, text=True, check=True)  # alone: logging is the process's
    assert '"HEAD /fs/f?follow=false HTTP/1.1" 200' in shown.stderr
    assert run("--url", url, "-q", "head", "/f", "/f").out == "1\n1\n"
