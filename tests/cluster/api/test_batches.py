"""Many files with one request."""

from __future__ import annotations

import io
import json
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import requests

from dfslib.client import batches, getting
from dfslib.client.batches import read_unchanged
from dfslib.client.connections import Response
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, MakeCluster
from tests.deadline import DEADLINE_S

CONTENTS = {
    "/batch/empty": b"",
    "/batch/small": b"small",
    "/batch/large": bytes(range(256)) * 9000,
    f"/batch/{'long' * 60}": b"long name",
    "/batch/caf\udce9 #1": b"odd name",
}


@pytest.fixture
def dfs(cluster: Cluster) -> HttpNameNode:
    client = HttpNameNode(cluster.url)
    for path, data in CONTENTS.items():
        client.tee(path, data, parents=True)
    return client


def test_files_come_in_the_order_in_which_they_are_wanted(dfs: HttpNameNode) -> None:
    wanted = [*CONTENTS, *reversed(CONTENTS)]
    assert list(dfs.read_many(wanted)) == [(path, CONTENTS[path]) for path in wanted]
    assert list(dfs.read_many([])) == []


def test_they_come_with_one_request(dfs: HttpNameNode, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []
    stream = dfs.transport.stream

    def counted(method: str, url: str, *how: Any, **named: Any) -> Response:
        asked.append(url)
        return stream(method, url, *how, **named)

    monkeypatch.setattr(dfs.transport, "stream", counted)
    list(dfs.read_many(CONTENTS))
    assert len(asked) == 2, "one finds the datanode, one reads"


def test_one_that_is_missing_is_named(dfs: HttpNameNode) -> None:
    with pytest.raises(FileNotFoundError) as caught:
        list(dfs.read_many(["/batch/small", "/batch/none"]))
    assert caught.value.filename == "/batch/none"


def test_parts_as_one_archive(cluster: Cluster, dfs: HttpNameNode) -> None:
    files = [{"path": "/batch/large", "start": 300, "end": 600}, {"path": "/batch/small", "start": 2}]
    answer = requests.post(f"{cluster.url}batch", data=json.dumps({"files": files}), timeout=DEADLINE_S)
    with tarfile.open(fileobj=io.BytesIO(answer.content)) as archive:
        found = [(one.name, archive.extractfile(one).read()) for one in archive]  # type: ignore[union-attr]
    assert found == [("batch/large", CONTENTS["/batch/large"][300:600]), ("batch/small", b"all")]


def test_a_datanode_that_dies_is_no_end(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    dfs = HttpNameNode(cluster.url)
    paths = [f"/{number}" for number in range(1500)]
    with ThreadPoolExecutor(16) as writers:
        list(writers.map(dfs.write_text, paths, paths))
    found: list[tuple[object, str]] = []
    for read, data in dfs.read_many(paths):
        if len(found) == 100:
            cluster.datanodes[0].kill()
        found.append((read, data.decode()))
    assert found == [(path, path) for path in paths]


def small_tree(dfs: HttpNameNode, top: str) -> dict[str, bytes]:
    files = {f"file{number}": b"%d" % number * 100 for number in range(20)}
    for name, data in files.items():
        dfs.tee(f"{top}/{name}", data, parents=True)
    return files


def test_the_small_files_of_a_tree_are_downloaded_together(dfs: HttpNameNode, tmp_path: Path) -> None:
    files = small_tree(dfs, "/together")
    with patch.object(getting, "RemoteContent", side_effect=AssertionError("a file was downloaded singly")):
        dfs.get("/together", tmp_path / "copy")
    assert {path.name: path.read_bytes() for path in (tmp_path / "copy").iterdir()} == files


def test_a_file_that_changes_after_it_was_listed_arrives_with_its_new_time(dfs: HttpNameNode, tmp_path: Path) -> None:
    files = small_tree(dfs, "/changing") | {"file3": b"x" * 100}

    def change_first(*arguments: Any) -> list[bytes]:
        dfs.tee("/changing/file3", files["file3"])
        return read_unchanged(*arguments)

    with patch.object(batches, "read_unchanged", change_first):
        dfs.get("/changing", tmp_path / "copy")
    assert {path.name: path.read_bytes() for path in (tmp_path / "copy").iterdir()} == files
    assert (tmp_path / "copy/file3").stat().st_mtime_ns == dfs.stat("/changing/file3").mtime_ns


def test_a_batch_of_a_tree_gives_up_on_a_hung_datanode_as_soon_as_a_single_download(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    dfs = HttpNameNode(cluster.url, timeout_s=1e6)
    files = [(f"/hung/{name}", dfs.stat(f"/hung/{name}")) for name in small_tree(dfs, "/hung")]
    cluster.datanodes[0].pause()
    with patch.object(batches, "STALL_S", 0.1):
        assert read_unchanged(dfs.transport, files) == []
    cluster.datanodes[0].resume()
