"""A namenode that does not serve its metadata yet says why, whatever it is asked with."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from dfslib.cli.main import main
from dfslib.errors import Unavailable
from dfslib.peer.session.dialer import Dialer
from dfslib.runtime.shown_token import ShownToken
from dfslib.runtime.tls import ClientTls
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.cluster.metadata.test_restore import detail

REASON = "the namenode is waiting: "
COMMANDS = (
    "ls /", "stat /f", "cat /f", "get /f got", "put local /", "append /f local", "rm /f", "mv /f /g", "cp /f /g",
    "ln -s /f /g", "touch /f", "chmod 644 /f", "du /", "find /", "check /f", "sync . dfs:/d", "watch /",
)  # fmt: skip


@pytest.fixture
def waiting(make_cluster: MakeCluster) -> Cluster:
    """It has started again, and its datanodes are away."""
    cluster = make_cluster(2)
    for server in cluster.servers:
        server.kill()
    cluster.namenode.start()
    wait_until(lambda: "open --force" in detail(cluster), "it waits for its datanodes")
    return cluster


def test_commands_tell_the_reason(
    waiting: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "here").mkdir()
    (tmp_path / "here" / "local").write_bytes(b"bytes")
    monkeypatch.chdir(tmp_path / "here")
    monkeypatch.setenv("DFS_URL", waiting.url)
    for command in COMMANDS:
        assert main(["--timeout", "0.1", *command.split()]) == 1, command
        assert REASON in capsys.readouterr().err, command


def test_a_mount_is_told_the_reason(waiting: Cluster) -> None:
    async def dial() -> None:
        dialing = Dialer(ShownToken(None), ClientTls.of_environment())
        dialing.start()
        try:
            await dialing.open(waiting.url.rstrip("/"))
        finally:
            await dialing.close()

    with pytest.raises(Unavailable, match=REASON):
        asyncio.run(dial())
