"""Small files go into the metadata with their names, and a moment later to datanodes."""

from __future__ import annotations

import asyncio
import io
import os
from collections.abc import Iterator
from pathlib import Path

import fsspec
import pytest
import requests

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.plain_http import Answer, call, read_file
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.cluster.metadata.test_restore import metadata
from tests.deadline import DEADLINE_S

SMALL = 64 << 10
DATA = bytes(range(256)) * 10


def lone_cluster(folder: Path, datanodes: int = 0) -> Cluster:
    """Its namenode is one of a group, though there is no other."""
    made = Cluster(folder, datanodes)
    made.namenode.env |= {"DFS_NODE_ID": "1", "DFS_PEERS": f"1@127.0.0.1:{made.namenode.port}"}
    return made


def start_alone(cluster: Cluster) -> None:
    cluster.namenode.start()
    cluster.wait_alive(0)
    wait_until(lambda: call(cluster.url, "GET", "/healthz?ready").status == 200, "it takes small files")


@pytest.fixture(scope="module")
def lone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A namenode without datanodes."""
    made = lone_cluster(tmp_path_factory.mktemp("lone"))
    try:
        start_alone(made)
        yield made
    finally:
        made.stop()


def get(cluster: Cluster, path: str, **headers: str) -> Answer:
    return call(cluster.url, "GET", f"/fs{path}", None, **headers)


def test_the_answer_is_a_datanodes(lone: Cluster) -> None:
    assert call(lone.url, "PUT", "/fs/page.html", DATA).status == 201
    answer = get(lone, "/page.html")
    assert (answer.status, answer.body) == (200, DATA)
    assert answer.headers["content-type"] == "text/html; charset=utf-8"
    assert answer.headers["content-security-policy"] == "sandbox"
    assert answer.headers["x-content-type-options"] == "nosniff"
    assert answer.headers["cache-control"] == "private, no-cache", "another file may have this address soon"
    head = call(lone.url, "HEAD", "/fs/page.html")
    assert answer.headers["etag"] == head.headers["etag"]
    assert answer.headers["last-modified"] == head.headers["last-modified"]
    assert get(lone, "/page.html?download=true").headers["content-disposition"].startswith("attachment")
    saved = call(lone.url, "HEAD", "/fs/page.html?download=true")
    assert (saved.status, saved.headers["content-length"], saved.body) == (200, str(len(DATA)), b"")


def test_ranges_and_conditions_hold(lone: Cluster) -> None:
    call(lone.url, "PUT", "/fs/ranges", DATA)
    etag = get(lone, "/ranges").headers["etag"]
    part = get(lone, "/ranges", Range="bytes=10-19")
    assert (part.status, part.body) == (206, DATA[10:20])
    assert part.headers["content-range"] == f"bytes 10-19/{len(DATA)}"
    assert get(lone, "/ranges", Range="bytes=-5").body == DATA[-5:]
    parts = get(lone, "/ranges", Range="bytes=0-1,100-101")
    assert parts.status == 206
    assert parts.headers["content-type"].startswith("multipart/byteranges")
    assert parts.body.count(b"Content-Range") == 2
    outside = get(lone, "/ranges", Range=f"bytes={len(DATA)}-")
    assert (outside.status, outside.headers["content-range"]) == (416, f"bytes */{len(DATA)}")
    assert get(lone, "/ranges", Range="bytes=0-1", If_Range='"other"').body == DATA
    assert get(lone, "/ranges", If_None_Match=etag).status == 304
    assert get(lone, "/ranges", If_Match='"other"').status == 412


def test_every_client_reads_it(lone: Cluster) -> None:
    with HttpNameNode(lone.url) as dfs:
        dfs.write_bytes("/clients", DATA)
        assert dfs.read_bytes("/clients") == DATA
        assert dfs.cat("/clients", start=7, end=9) == DATA[7:9]
        assert dfs.cat("/clients", start=len(DATA)) == b""
        with dfs.open("/clients", "rb") as file:
            file.seek(-3, io.SEEK_END)
            assert file.read() == DATA[-3:]
        with pytest.raises(IsADirectoryError):
            dfs.read_bytes("/")
        dfs.write_bytes("/empty", b"")
        assert dfs.read_bytes("/empty") == b""

    async def read() -> bytes:
        async with AsyncNameNode(lone.url) as dfs:
            found: bytes = await dfs.read_bytes("/clients")
            return found

    assert asyncio.run(read()) == DATA
    port = lone.namenode.port
    assert fsspec.filesystem("dfs", host="127.0.0.1", port=port).cat_file("/clients", 5, 8) == DATA[5:8]


def test_without_datanodes_there_are_small_files_only(lone: Cluster) -> None:
    assert call(lone.url, "PUT", "/fs/dir/a?parents=true", bytes(SMALL)).status == 201
    assert call(lone.url, "PUT", "/fs/dir/b", bytes(SMALL + 1)).error == "ENODATANODES"
    assert call(lone.url, "POST", "/fs/dir/a?op=append", b"more").error == "ENODATANODES"
    assert get(lone, "/dir/a").body == bytes(SMALL)
    call(lone.url, "PUT", "/fs/dir/a", b"one ")
    assert call(lone.url, "POST", "/fs/dir/a?op=append", b"two").json()["size"] == 7
    assert call(lone.url, "POST", "/fs/dir/a?op=rename&to=/dir/c").status == 200
    assert get(lone, "/dir/c").body == b"one two"
    assert [entry["name"] for entry in get(lone, "/dir").json()["entries"]] == ["c"]
    assert call(lone.url, "DELETE", "/fs/dir/c").status == 204
    assert get(lone, "/dir/c").status == 404
    assert metadata(lone).small_files is not None


def test_when_datanodes_join_all_is_brought_to_them(tmp_path: Path) -> None:
    cluster = lone_cluster(tmp_path, 2)
    try:
        start_alone(cluster)
        files = {f"/{number}": os.urandom(number * 1000) for number in range(8)}
        for path, data in files.items():
            assert call(cluster.url, "PUT", f"/fs{path}", data).status == 201
        cluster.namenode.kill()
        cluster.start()
        wait_until(lambda: get(cluster, "/7").status == 307, "the bytes are on datanodes")
        assert {path: read_file(cluster.url, f"/fs{path}").body for path in files} == files
        assert metadata(cluster).small_files is None
        assert call(cluster.url, "PUT", "/fs/large", bytes(SMALL + 1)).status == 201
        assert requests.get(f"{cluster.url}cluster/fsck", timeout=DEADLINE_S).json()["healthy"]
    finally:
        cluster.stop()
