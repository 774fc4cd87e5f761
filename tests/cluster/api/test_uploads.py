"""Uploads in parts: the HTTP API, and the clients that use it."""

from __future__ import annotations

import asyncio
import errno
import io
import itertools
import random

import pytest
import requests

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.bodies import PIECE_BYTES, Body
from dfslib.client.namenode import HttpNameNode
from dfslib.client.operations import Operations, WriteOptions
from dfslib.client.retrying import Timing
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import DEADLINE_S
from tests.pipe import Pipe

MIB = 1 << 20
CONTENT = random.Random(1).randbytes(35 * MIB + 17)


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url) as client:
        yield client


def post(url, op, data=None, headers=None, **parameters):
    return requests.post(url, data, params={"op": op, **parameters}, headers=headers, timeout=DEADLINE_S)


def begin(url, headers=None, **parameters):
    answer = post(url, "upload", headers=headers, **parameters)
    assert answer.status_code == 201, answer.text
    return answer.json()["upload"]


@pytest.mark.smoke
def test_parts_in_any_order_become_the_file_at_the_commit(cluster, dfs):
    url = f"{cluster.url}fs/order"
    before = dfs.tee("/order", b"old", mode=0o640)
    upload = begin(url)
    for offset, data in [(6, b"world"), (0, b"hello "), (6, b"world")]:
        assert post(url, "part", data, upload=upload, offset=offset).json()["size"] == len(data)
    assert dfs.cat("/order") == b"old"
    assert dfs.fsck().problems == ()
    for _ in range(2):
        assert post(url, "commit", headers={"X-DFS-Request-Id": "order"}, upload=upload, size=11).status_code == 200
    assert dfs.cat("/order") == b"hello world"
    assert (dfs.stat("/order").ino != before.ino, dfs.stat("/order").mode) == (True, 0o640)
    assert post(url, "part", b"late", upload=upload, offset=0).json()["error"] == "ESTALE"


def test_a_missing_part_is_not_taken_for_a_hole(cluster, dfs):
    url = f"{cluster.url}fs/missing"
    upload = begin(url)
    post(url, "part", b"abc", upload=upload, offset=4)
    for wrong in [{"size": 7}, {"size": 3}, {"size": 9, "holes": 5}, {"size": 7, "holes": 4, "append": "true"}]:
        assert post(url, "commit", upload=upload, **wrong).json()["error"] == "EINVAL"
    assert not dfs.exists("/missing")
    assert post(url, "commit", upload=upload, size=9, holes=6).status_code == 201
    assert dfs.cat("/missing") == b"\0\0\0\0abc\0\0"


def test_an_id_is_valid_for_its_path_until_the_abort(cluster):
    url = f"{cluster.url}fs/ids"
    upload = begin(url)
    assert post(f"{url}2", "part", b"x", upload=upload, offset=0).status_code == 410
    assert post(url, "part", b"x", upload=f"{upload.partition('-')[0]}-{'0' * 32}", offset=0).status_code == 410
    assert post(url, "part", b"x", upload="nonsense", offset=0).status_code == 400
    assert post(url, "part", b"x", upload=upload).status_code == 400
    assert post(url, "abort", upload=upload).status_code == 204
    assert post(url, "commit", upload=upload, size=0).status_code == 410


def test_conditions_are_checked_at_the_start_and_at_the_commit(cluster, dfs):
    url, exclusive = f"{cluster.url}fs/exclusive", {"If-None-Match": "*"}
    upload = begin(url, exclusive)
    dfs.tee("/exclusive", b"quicker")
    assert post(url, "upload", headers=exclusive).status_code == 412
    assert post(url, "commit", headers=exclusive, upload=upload, size=0).status_code == 412
    assert dfs.cat("/exclusive") == b"quicker"
    assert post(f"{url}2", "upload", size=1 << 50).json()["error"] == "ENOSPC"


@pytest.mark.parametrize("source", [bytes, io.BytesIO, Pipe])
def test_large_content_is_written_and_appended(dfs, source):
    path, moved = f"/large/{source.__name__}", []
    info = dfs.tee(path, source(CONTENT), parents=True, mode=0o600, replication=2, moved=moved.append)
    assert (info.size, info.mode, info.replicas, sum(moved)) == (len(CONTENT), 0o600, 2, len(CONTENT))
    dfs.append(path, source(CONTENT[: 9 * MIB]))
    assert dfs.cat(path) == CONTENT + CONTENT[: 9 * MIB]
    dfs.append(f"{path}.new", source(CONTENT[: 9 * MIB]))
    assert dfs.cat(f"{path}.new") == CONTENT[: 9 * MIB]


def test_the_async_client(cluster, dfs, tmp_path):
    (tmp_path / "local").write_bytes(CONTENT)

    async def use():
        async with AsyncNameNode(cluster.url) as client:
            await asyncio.gather(client.tee("/async1", Pipe(CONTENT)), client.put(tmp_path / "local", "/async2"))

    asyncio.run(use())
    assert dfs.cat("/async1") == dfs.cat("/async2") == CONTENT


def test_holes_are_not_sent(dfs):
    data = bytes(MIB) + b"data" + bytes(MIB)
    info = Operations(dfs.transport).write("/sparse", Body(data, ranges=[(MIB, MIB + 4)]), WriteOptions())
    assert (info.size, info.allocated) == (len(data), 4)
    assert dfs.cat("/sparse") == data


def test_a_slow_source_is_sent_in_short_requests(cluster):
    now_s, sent = [0], []

    def progress(count):
        now_s[0] += count > 0

    with requests.Session() as session:
        session.hooks["response"].append(lambda answer, **_: sent.append(answer.json().get("size")))
        client = HttpNameNode(cluster.url, timing=Timing(clock=lambda: now_s[0]), session=session)
        client.tee("/slow", CONTENT[: 6 * MIB], moved=progress)
    assert sorted(sent[1:-1]) == [MIB, 10 * PIECE_BYTES, 10 * PIECE_BYTES]
    assert requests.get(f"{cluster.url}fs/slow", timeout=DEADLINE_S).content == CONTENT[: 6 * MIB]


def test_an_export_takes_a_large_file_whole(make_cluster):
    cluster = make_cluster(1)
    exporter = Exporter(cluster, "/exported:rw")
    exporter.start()
    try:
        with HttpNameNode(cluster.url) as dfs:
            dfs.tee("/exported/file", Pipe(CONTENT))
        assert (exporter.root / "file").read_bytes() == CONTENT
    finally:
        exporter.stop()


def test_a_watcher_sees_one_event(dfs):
    dfs.mkdir("/watched")
    with dfs.watch("/") as events:
        dfs.tee("/watched/file", CONTENT)
        dfs.mkdir("/watched/end")
        seen = [(event.kind, event.path) for _, event in zip(range(2), events, strict=False)]
    assert seen == [("created", "/watched/file"), ("created", "/watched/end")]


@pytest.mark.parametrize("base", [io.BytesIO, Pipe])
def test_a_source_that_fails_leaves_nothing_behind(dfs, base):
    class Failing(base):
        def read(self, count=-1):
            if io.BytesIO.tell(self) > 20 * MIB:
                raise OSError(errno.EIO, "bad sector")
            return super().read(count)

    dfs.tee("/failing", b"old")
    files = dfs.df().files
    with pytest.raises(OSError, match="bad sector"):
        dfs.tee("/failing", Failing(CONTENT))
    assert (dfs.cat("/failing"), dfs.df().files) == (b"old", files)


def test_a_token_for_a_user_and_a_directory(make_cluster):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as anybody:
        anybody.makedirs("/home/ada")
        anybody.chown("/home/ada", 1000, 1000)
        anybody.tee("/home/ada/of-root", b"kept")
        token = anybody.create_token("/home/ada", uid=1000, gid=1000).token
    with HttpNameNode(cluster.url, token=token) as ada:
        assert ada.tee("/home/ada/new/file", CONTENT, parents=True).uid == 1000
        assert ada.cat("/home/ada/new/file") == CONTENT
        for path in ("/outside", "/home/ada/of-root"):
            with pytest.raises(PermissionError):
                ada.tee(path, CONTENT)
        assert ada.cat("/home/ada/of-root") == b"kept"


def upload_with(url, fault, source):
    """Upload in parts of 4 MiB, and call `fault` in the middle of one."""
    moved = []

    def progress(count):
        moved.append(count)
        if len(moved) == 88:
            fault()

    with HttpNameNode(url, DEADLINE_S) as client:
        operations = Operations(client.transport)
        operations.limits.part_bytes = 4 * MIB
        operations.write("/file", Body(source(CONTENT), progress), WriteOptions(exclusive=True))
        assert client.cat("/file") == CONTENT
        assert sum(moved) == len(CONTENT)
        assert min(moved) < 0
        assert min(list(itertools.accumulate(moved))[87:]) >= 10 * MIB  # only unacknowledged parts were sent again
        assert (client.fsck().problems, client.df().files) == ((), 1)


@pytest.mark.parametrize("source", [io.BytesIO, Pipe])
def test_an_upload_resumes_after_a_crash_of_the_namenode(make_cluster, source):
    cluster = make_cluster(2)
    upload_with(cluster.url, lambda: (cluster.namenode.kill(), cluster.namenode.start()), source)


def test_an_upload_resumes_after_a_failover(tmp_path):
    group = Group(tmp_path, 3, 2)
    try:
        group.start()
        upload_with(group.url, group.leader().kill, Pipe)
    finally:
        group.stop()
