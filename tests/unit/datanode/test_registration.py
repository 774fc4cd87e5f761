"""A datanode's life with its namenode: join, report, heartbeat, orders, outages, strangers."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from dfslib.config import ConfigError
from dfslib.datanode import registration
from dfslib.datanode.node import DataNode, Settings
from dfslib.errors import Fenced, ForeignVolume, NotOpen, Unavailable, UnknownNode, VersionMismatch
from dfslib.model import BlockId
from dfslib.runtime.own_address import advertised_url
from dfslib.version import FORMAT_VERSION, PROTOCOL_VERSION, VERSION
from dfslib.wire import routes
from dfslib.wire.messages import CopyOrder
from dfslib.wire.positions import Position
from tests.cluster.harness.tls_cluster import Authority
from tests.keyed_volume import make_keyed_volume
from tests.unit.datanode.fake_cluster import Cluster, block_file_bytes, cluster, datanode_env, listening


@contextlib.asynccontextmanager
async def running(node: DataNode) -> AsyncIterator[None]:
    task = asyncio.create_task(node.run_while_serving())
    try:
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def health(c: Cluster) -> int:
    async with c.http.get(c.urls[0] + routes.HEALTHZ) as response:
        return response.status


def test_join_report_heartbeat_leave(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            assert await health(c) == 503
            await c.put(7, b"seven")
            position = str(Position(3, 17, b"r" * 8, b"c" * 16))
            headers = {routes.HEADER_CRC32C: "00000000", routes.HEADER_POSITION: position}
            async with c.http.put(f"{c.urls[0]}/metadata/empty", data=b"", headers=headers) as response:
                assert response.status == 201
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: len(c.namenode.heartbeats) >= 2)
                assert await health(c) == 200
            await c.nodes[0].before_stop()
            (join,) = c.namenode.joins
            report = c.namenode.reports[0]
            identity = json.loads((c.roots[0] / "identity.json").read_text())
            assert (join.node_id, join.cluster_id, join.protocol) == (identity["node_id"], "c1", PROTOCOL_VERSION)
            assert identity["cluster_id"] == "c1"
            assert (join.url, join.public_url, join.port) == ("http://127.0.0.1:8181/", "", 8181)
            assert join.position == c.namenode.heartbeats[0].position == position
            assert (report.after, report.blocks, report.last) == (0, [7], True)
            assert [beat.leaving for beat in c.namenode.heartbeats].index(True) == len(c.namenode.heartbeats) - 1
            beat = c.namenode.heartbeats[0]
            assert (beat.blocks, beat.used) == (1, c.path(7).stat().st_size)
            assert 0 < beat.free < beat.capacity

    asyncio.run(main())


def test_ready_once_the_cluster_was_whole_and_from_then_on(tmp_path: Path) -> None:
    async def ready(c: Cluster) -> int:
        async with c.http.get(f"{c.urls[0]}{routes.HEALTHZ}?{routes.READY}") as response:
            return response.status

    async def main() -> None:
        async with cluster(tmp_path) as c:
            c.namenode.whole = False
            assert await ready(c) == 503
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: len(c.namenode.heartbeats) >= 2)
                assert (await health(c), await ready(c)) == (200, 503)
                c.namenode.whole = True
                await c.namenode.until(lambda: c.namenode.heartbeats[-1].ready)
                c.namenode.whole = False
                seen = len(c.namenode.heartbeats)
                await c.namenode.until(lambda: len(c.namenode.heartbeats) >= seen + 2)
                assert await ready(c) == 200
                assert c.namenode.heartbeats[-1].ready

    asyncio.run(main())


def test_an_empty_node_reports_one_page(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c, running(c.nodes[0]):
            await c.namenode.until(lambda: c.namenode.heartbeats)
            report = c.namenode.reports[0]
            assert (report.after, report.blocks, report.last) == (0, [], True)

    asyncio.run(main())


def test_pages_and_what_is_to_be_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registration, "REPORT_PAGE", 3)

    async def main() -> None:
        async with cluster(tmp_path) as c:
            for n in range(1, 8):
                await c.put(n << 40, b"x")
            c.namenode.delete_in_report = [1 << 40, 12345]
            c.namenode.delete_in_heartbeat = [2 << 40]
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: c.namenode.heartbeats and c.namenode.heartbeats[-1].blocks == 5)
            pages = [(r.after >> 40, [b >> 40 for b in r.blocks], r.last) for r in c.namenode.reports]
            assert pages == [(0, [1, 2, 3], False), (3, [4, 5, 6], False), (6, [7], True)]

    asyncio.run(main())


def test_a_deletion_that_waits_is_not_done_after_the_block_was_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The namenode counts on what it is told: it orders the deletion again, if that is still wanted."""

    async def main() -> None:
        async with cluster(tmp_path) as c:
            await c.put(1, b"x")
            async with running(c.nodes[0]):
                monkeypatch.setattr(registration, "_DELETE_S", 0.0)
                c.namenode.delete_in_heartbeat = [1]
                await c.namenode.until(lambda: c.namenode.heartbeats and not c.namenode.delete_in_heartbeat)
                c.namenode.heartbeat_errors = [UnknownNode()]
                await c.namenode.until(lambda: len(c.namenode.reports) == 2)
                assert c.namenode.reports[-1].blocks == [1]
                monkeypatch.setattr(registration, "_DELETE_S", 1.0)
                await beats(c, 3)
                assert c.path(1).exists()

    asyncio.run(main())


def test_a_deletion_that_waits_is_not_done_after_a_copy_was_ordered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            await c.put(1, b"x")
            async with running(c.nodes[0]):
                monkeypatch.setattr(registration, "_DELETE_S", 0.0)
                c.namenode.delete_in_heartbeat = [1]
                await c.namenode.until(lambda: c.namenode.heartbeats and not c.namenode.delete_in_heartbeat)
                c.namenode.copy_in_heartbeat = [CopyOrder(1, 1, [])]
                await c.namenode.until(lambda: any(beat.copied == [1] for beat in c.namenode.heartbeats))
                monkeypatch.setattr(registration, "_DELETE_S", 1.0)
                await beats(c, 3)
                assert c.path(1).exists()

    asyncio.run(main())


async def beats(c: Cluster, count: int) -> None:
    """Wait for so many more heartbeats."""
    seen = len(c.namenode.heartbeats)
    await c.namenode.until(lambda: len(c.namenode.heartbeats) >= seen + count)


def test_unknown_means_join_again(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            c.namenode.heartbeat_errors = [UnknownNode(), Unavailable()]
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: len(c.namenode.joins) == 3 and len(c.namenode.reports) == 3)
                assert await health(c) == 200
            assert [join.cluster_id for join in c.namenode.joins] == ["c1", "c1", "c1"]

    asyncio.run(main())


def test_waiting_for_the_namenode_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            c.namenode.join_error = Unavailable("starting")
            with caplog.at_level("INFO"):
                async with running(c.nodes[0]):
                    await c.namenode.until(lambda: len(c.namenode.joins) >= 4)
                    assert await health(c) == 503
                    await c.put(1, b"served all the same")
                    c.namenode.join_error = None
                    await c.namenode.until(lambda: c.namenode.heartbeats)

    asyncio.run(main())
    lines = [record.getMessage() for record in caplog.records if record.name == "dfs.registration"]
    assert [line.split(" ")[0] for line in lines] == ["waiting", "joined"]


def test_a_namenode_that_is_not_there(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            make_keyed_volume(tmp_path / "alone")
            node = DataNode.from_env(datanode_env(tmp_path / "alone", "http://127.0.0.1:1"))
            async with listening(node.app()) as url, running(node):
                async with c.http.put(url + routes.block(BlockId(1)), data=b"x") as response:
                    assert response.status == 201
                async with c.http.get(url + routes.block(BlockId(1))) as response:
                    assert await response.read() == b"x"
                async with c.http.get(url + routes.block(BlockId(2))) as response:
                    assert response.status == 503
                await node.before_stop()

    asyncio.run(main())


def test_another_cluster_is_fatal(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: c.namenode.heartbeats)
            c.namenode.cluster_id = "c2"
            with pytest.raises(ForeignVolume):
                await c.nodes[0].run_while_serving()
            c.namenode.join_error = ForeignVolume("not yours")
            with pytest.raises(ForeignVolume, match="not yours"):
                await c.nodes[0].run_while_serving()

    asyncio.run(main())


def test_every_message_says_which_process_it_is(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            c.namenode.heartbeat_errors = [UnknownNode()]
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: len(c.namenode.joins) == 2 and len(c.namenode.heartbeats) >= 3)
            noted = json.loads((c.roots[0] / "incarnation.json").read_text())
            assert noted["starts"] == 1
            first = c.namenode.joins[0]
            assert (first.incarnation, first.starts, first.ancestors) == (noted["names"][0], 1, [])
            told: list[Any] = [*c.namenode.joins, *c.namenode.reports, *c.namenode.heartbeats]
            assert {message.incarnation for message in told} == {first.incarnation}

    asyncio.run(main())


def test_a_process_that_is_refused_ends(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            c.namenode.heartbeat_errors = [Fenced("started anew elsewhere")]
            with pytest.raises(Fenced, match="started anew elsewhere"):
                await c.nodes[0].run_while_serving()
            assert await health(c) == 503
            c.namenode.join_error = Fenced("another copy")
            with pytest.raises(Fenced, match="another copy"):
                await c.nodes[0].run_while_serving()

    asyncio.run(main())


def test_a_namenode_that_is_out_of_date_is_not_followed(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            c.namenode.epoch = 2
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: c.namenode.heartbeats)
                c.namenode.epoch = 1
                c.namenode.heartbeat_errors = [UnknownNode()]
                joined = len(c.namenode.joins)
                await c.namenode.until(lambda: len(c.namenode.joins) > joined)
                before = len(c.namenode.reports)
                await c.namenode.until(lambda: len(c.namenode.joins) > joined + 2)
                assert {join.epoch for join in c.namenode.joins[joined:]} == {2}
                assert len(c.namenode.reports) == before
                beats = len(c.namenode.heartbeats)
                c.namenode.epoch = 3
                await c.namenode.until(lambda: len(c.namenode.heartbeats) > beats)
            assert json.loads((c.roots[0] / "identity.json").read_text())["epoch"] == 3

    asyncio.run(main())


def test_a_bad_block_is_told(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            await c.put(1, b"good")
            await c.put(2, b"bad!")
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: c.namenode.heartbeats)
                assert c.namenode.reports[-1].blocks == [1, 2]
                c.path(2).write_bytes(block_file_bytes(2, b"bad!").replace(b"bad", b"Bad"))
                async with c.http.get(c.urls[0] + routes.block(BlockId(2))) as response:
                    assert response.status == 500
                await c.namenode.until(lambda: any(beat.bad == [2] for beat in c.namenode.heartbeats))

    asyncio.run(main())


def test_all_blocks_are_reported_again_after_a_scrub(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path, DFS_SCRUB_EVERY="0.1") as c:
            await c.put(1, b"x")
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: len(c.namenode.reports) > len(c.namenode.joins))
            assert c.namenode.reports[-1].blocks == [1]

    asyncio.run(main())


def test_a_volume_in_use_stops_the_start(tmp_path: Path) -> None:
    async def main() -> None:
        async with cluster(tmp_path) as c:
            node = DataNode.from_env(datanode_env(c.roots[0], c.namenode.url))
            with pytest.raises(ForeignVolume, match="in use"):
                async with listening(node.app()):
                    pass

    asyncio.run(main())


def test_settings(tmp_path: Path) -> None:
    env = datanode_env(tmp_path, "http://nn", DFS_PUBLIC_URL="https://files.example/dfs", DFS_RESERVED_SPACE="1G")
    settings = Settings.from_env(env)
    assert settings.addresses.public_url == "https://files.example/dfs/"
    assert (settings.namenode_urls, settings.reserved_bytes) == ("http://nn/", 1 << 30)
    for missing in ("DFS_FS_ROOT", "DFS_NAMENODE_URL"):
        with pytest.raises(ConfigError, match=missing):
            DataNode.from_env(env | {missing: ""})


@pytest.mark.parametrize(
    ("advertise", "host", "url"),
    [
        (None, "0.0.0.0", ""),
        (None, "::", ""),
        (None, "localhost", "http://localhost:81/"),
        ("dn1", "0.0.0.0", "http://dn1:81/"),
        (None, "fe80::1", "http://[fe80::1]:81/"),
        ("[fe80::1]", "::", "http://[fe80::1]:81/"),
    ],
)
def test_advertised_url(advertise: str | None, host: str, url: str) -> None:
    assert advertised_url(advertise, host, 81) == url


@pytest.mark.parametrize(
    ("given", "public"),
    [("", ""), ("h:81", "https://h:81/"), ("http://proxy/dfs", "http://proxy/dfs/"), ("https://h:81", "https://h:81/")],
)
def test_urls_of_a_datanode_with_a_certificate(given: str, public: str, tmp_path: Path) -> None:
    Authority(tmp_path / "ca").issue(tmp_path / "server.pem")
    env = {"DFS_FS_ROOT": "x", "DFS_NAMENODE_URL": "http://h/", "DFS_HOST": "::1", "DFS_PUBLIC_URL": given}
    addresses = Settings.from_env({**env, "DFS_TLS_CERT": str(tmp_path / "server.pem")}).addresses
    assert (addresses.url, addresses.public_url, addresses.scheme) == ("https://[::1]:8180/", public, "https")


def format_of(c: Cluster) -> int:
    return int(json.loads((c.roots[0] / "identity.json").read_text())["format"])


def test_an_older_volume_gets_the_current_format_when_it_joins(tmp_path):
    make_keyed_volume(tmp_path / "node0")
    identity = tmp_path / "node0" / "identity.json"
    identity.write_text(json.dumps(json.loads(identity.read_text()) | {"format": 1}))

    async def main():
        async with cluster(tmp_path) as c:
            async with c.http.get(c.urls[0] + routes.METADATA, headers={routes.HEADER_PASS: ""}) as response:
                assert response.status == 403
            assert format_of(c) == 1
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: c.namenode.heartbeats)
            assert format_of(c) == FORMAT_VERSION
            assert (c.namenode.joins[0].protocol, c.namenode.joins[0].version) == (PROTOCOL_VERSION, VERSION)

    asyncio.run(main())


@pytest.mark.parametrize(("refusal", "status"), [(NotOpen(), 200), (VersionMismatch(), 200), (Unavailable(), 503)])
def test_it_is_ready_while_the_namenode_needs_the_update_to_go_on(tmp_path, monkeypatch, refusal, status):
    monkeypatch.setattr(registration, "_STALLED_S", 0.0)

    async def main():
        async with cluster(tmp_path) as c:
            c.namenode.join_error = refusal
            async with running(c.nodes[0]):
                await c.namenode.until(lambda: len(c.namenode.joins) >= 3)
                async with c.http.get(f"{c.urls[0]}{routes.HEALTHZ}?{routes.READY}") as response:
                    assert response.status == status
                assert await health(c) == 503

    asyncio.run(main())
