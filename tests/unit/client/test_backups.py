"""A backup is there whole, or not at all, whatever the network does to it."""

from __future__ import annotations

import base64
import hashlib
import io
import os
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.errors import InputOutput
from dfslib.wire.messages import BackupBody, encode_error, encode_part
from dfslib.wire.routes import HEADER_BACKUP, HEADER_DIGEST
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.client.fake_server import Reply

DATA = os.urandom(3 << 20)


def reply(body: bytes = DATA, cut: int | None = None) -> Reply:
    """An answer that announces DATA."""
    about = encode_part(BackupBody("c", 0, 7, 1.5, 3, len(DATA))).decode()
    digest = base64.b64encode(hashlib.sha256(DATA).digest()).decode()
    return Reply(200, body, {HEADER_BACKUP: about, HEADER_DIGEST: f"sha-256=:{digest}:"}, cut)


def answer(cluster: FakeCluster, *replies: Reply) -> None:
    """One after the other, the last one from then on."""
    rest = list(replies)
    cluster.administer = lambda _path, _query: rest.pop(0) if len(rest) > 1 else rest[0]


CHANGED = DATA[:-1] + bytes([DATA[-1] ^ 1])


@pytest.mark.parametrize("first", [reply(cut=1 << 20), reply(CHANGED), reply(DATA[:-1]), Reply(drop=True)])
def test_what_does_not_arrive_as_it_was_sent_is_fetched_again(
    dfs: HttpNameNode, cluster: FakeCluster, tmp_path: Path, first: Reply
) -> None:
    answer(cluster, first, reply())
    assert dfs.backup(tmp_path / "backup").commit == 7
    assert (tmp_path / "backup").read_bytes() == DATA
    sink = io.BytesIO()
    answer(cluster, first, reply())
    dfs.backup(sink)
    assert sink.getvalue() == DATA, "nothing of the first attempt is in the pipe"


def test_nothing_is_left_of_one_that_never_arrives(dfs: HttpNameNode, cluster: FakeCluster, tmp_path: Path) -> None:
    target = tmp_path / "backup"
    target.write_bytes(b"of yesterday")
    answer(cluster, reply(CHANGED))
    with pytest.raises(ConnectionError, match="corrupted in transit"):
        dfs.backup(target, force=True)
    refusal = InputOutput("no backup could be made: the disk is full")
    answer(cluster, Reply(500, encode_error(refusal), {"Content-Type": "application/json"}))
    with pytest.raises(OSError, match="the disk is full"):
        dfs.backup(target, force=True)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"of yesterday"]
