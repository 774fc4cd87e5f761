"""Who may offer folders, and who may read them; and exports where the namenode has lost its folder."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import aiohttp
import pytest
import requests
from yarl import URL

from dfslib.client.namenode import HttpNameNode
from dfslib.model import ROOT, FileType, InodeId
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import exports as wire
from dfslib.wire import session
from tests.cluster.access.test_bound_sessions import session as bound_session
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import address_of, call
from tests.cluster.harness.real_cluster import MakeCluster, Server, wait_until
from tests.cluster.harness.stranger import Stranger
from tests.cluster.metadata.test_restore import lose_namenode, wait_copied, wait_open
from tests.deadline import DEADLINE_S


def test_tokens_reach_as_far_into_exports_as_into_the_tree(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    exporter = Exporter(cluster, "/machines/alice/photos")
    (exporter.root / "mine").mkdir(mode=0o700)
    for name in ("mine/file", "private", "open"):
        (exporter.root / name).write_text(name)
        (exporter.root / name).chmod(0o644)
    (exporter.root / "private").chmod(0o600)
    exporter.root.chmod(0o755)
    exporter.start()
    top = "/machines/alice/photos"
    with administering(cluster) as keeper:
        keeper.mkdir("/elsewhere")
        with HttpNameNode(cluster.url, token=keeper.create_token(uid=1000).token) as ann:
            assert ann.read_text(f"{top}/open") == "open"
            for path in ("private", "mine/file", "mine/none", "mine/none/below"):
                with pytest.raises(PermissionError):
                    ann.read_text(f"{top}/{path}")
            with pytest.raises(PermissionError):
                list(ann.scandir(f"{top}/mine"))
        with HttpNameNode(cluster.url, token=keeper.create_token("/machines").token) as near:
            assert near.read_text(f"{top}/private") == "private"
            assert near.status().exports == ()
        with HttpNameNode(cluster.url, token=keeper.create_token("/elsewhere").token) as far:
            for ask in (far.read_text, far.stat, far.getxattr):
                with pytest.raises(PermissionError):
                    ask(f"{top}/open", *(["user.a"] if ask == far.getxattr else []))
        with pytest.raises(OSError, match="another machine"):
            keeper.create_token(f"{top}/mine")
    exporter.stop()


def test_an_exports_own_directory_is_under_the_rules_of_the_tree(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    exporter = Exporter(cluster, "/export")
    (exporter.root / "exported").touch()
    exporter.root.chmod(0o755)
    exporter.start()

    async def ask_for_pass(token: str, ino: int) -> object:
        async with bound_session(cluster.url, token) as mount:
            return await mount(session.GetExport(InodeId(ino)))

    with administering(cluster) as keeper:
        user, below = keeper.create_token(uid=1000).token, keeper.create_token("/above/below").token
        keeper.chmod("/export", 0o700)
        with HttpNameNode(cluster.url, token=user) as ann, pytest.raises(PermissionError):
            list(ann.scandir("/export"))
        assert asyncio.run(ask_for_pass(user, keeper.stat("/export").ino)) == "EACCES"
        keeper.rmdir("/above/below")
        keeper.rmdir("/above")
        keeper.rename("/export", "/above")
        with HttpNameNode(cluster.url, token=below) as bound:
            assert list(bound.scandir("/above")) == []
    exporter.stop()


@pytest.mark.parametrize(("rights", "answer"), [("ro", "EROFS"), ("rw", "Found")])
def test_a_mount_changes_what_its_token_lets_it(make_cluster: MakeCluster, rights: str, answer: str) -> None:
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/x:rw")
    exporter.start()

    async def ask(token: str) -> str:
        mount = Client(cluster.url, token)
        await mount.connect()
        ino = (await mount.attributes(session.Lookup(ROOT, b"x"))).attr.ino
        found = await mount(session.GetExport(ino))
        assert isinstance(found, session.Exporter)
        async with mount.http.ws_connect(URL(found.url, encoded=True)) as socket:
            await socket.send_bytes(wire.encode([wire.Ask(1, wire.Create(b"new", FileType.FILE, 0o644))]))
            (said,) = wire.decode_said((await socket.receive()).data)
            assert not isinstance(said, wire.Changed)
        await mount.close()
        return said.error if isinstance(said, wire.Failure) else type(said.result).__name__

    with administering(cluster) as keeper:
        assert asyncio.run(ask(keeper.create_token(rights=rights).token)) == answer
    assert (exporter.root / "new").exists() == (rights == "rw")
    exporter.stop()


def test_signed_urls_and_connections_end_with_their_token(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/x:rw")
    (exporter.root / "file").write_text("file")
    exporter.start()

    async def revoke_while_connected() -> None:
        mount = Client(cluster.url, token.token)
        await mount.connect()
        found = await mount(session.GetExport((await mount.attributes(session.Lookup(ROOT, b"x"))).attr.ino))
        async with mount.http.ws_connect(URL(found.url, encoded=True)) as socket:
            keeper.revoke_token(token.id)
            assert (await socket.receive(DEADLINE_S)).type is aiohttp.WSMsgType.CLOSE
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await mount.http.ws_connect(URL(found.url, encoded=True))
        await mount.close()

    with administering(cluster) as keeper:
        token = keeper.create_token()
        urls = [
            call(cluster.url, "GET", path, Authorization=f"Bearer {token.token}").headers["location"]
            for path in ("/fs/x/file", "/fs/x?archive=tar")
        ]
        assert [requests.get(url, timeout=DEADLINE_S).status_code for url in urls] == [200, 200]
        asyncio.run(revoke_while_connected())
        urls += [re.sub("user=[^&]*", "", url) for url in urls]
        assert [requests.get(url, timeout=DEADLINE_S).status_code for url in urls] == [403] * 4
        assert keeper.read_text("/x/file") == "file"
    exporter.stop()


def test_an_exporter_waits_to_be_let_in_and_is_kept_out(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(0, DFS_JOIN="approve")
    exporter = Exporter(cluster, "/x")
    (exporter.root / "file").write_text("file")
    Server.start(exporter)
    dfs = HttpNameNode(cluster.url, timeout_s=DEADLINE_S)

    def waiting() -> list[str]:
        return [node.id for node in dfs.datanodes() if node.state == "waiting"]

    wait_until(waiting, "it waits")
    (node,) = waiting()
    dfs.approve(node)
    exporter.wait_offered()
    assert dfs.read_text("/x/file") == "file"
    dfs.revoke(node)
    wait_until(lambda: dfs.status().exports[0].state == "away", "it is heard no more")
    with pytest.raises(OSError, match="offline"):
        dfs.read_text("/x/file")
    exporter.stop()


def test_an_exporter_s_key_is_none_of_a_datanode(make_cluster: MakeCluster) -> None:
    """Who was let in to offer files gets no blocks by it, and does not learn what there is."""
    cluster = make_cluster(1)
    exporter, datanode = (Stranger(cluster.url, node) for node in ("f" * 24 + "e0e0e0e0", "f" * 32))
    assert exporter.enrol().status == datanode.enrol().status == 200
    for path in ("/cluster/entries?path=/", "/cluster/layout/1"):
        assert exporter.ask("GET", path).error == "EUNPROVEN"
        assert datanode.ask("GET", path).status != 403
    fields = b'{"node_id":"%b","cluster_id":"","protocol":%d,"port":1,"url":"","public_url":"",'
    join = fields % (exporter.node.encode(), PROTOCOL_VERSION) + b'"capacity":1,"used":0,"free":1,"blocks":0}'
    assert exporter.ask("POST", "/cluster/join", join).error == "EUNPROVEN"
    offer = fields % (datanode.node.encode(), PROTOCOL_VERSION) + b'"paths":["/x"]}'
    assert datanode.ask("POST", "/cluster/export", offer).error == "EUNPROVEN"


def test_exports_are_found_again_after_a_restore(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2, DFS_CHECKPOINT_EVERY="1")
    exporter = Exporter(cluster, "/machines/alice/photos")
    (exporter.root / "file").write_text("file")
    exporter.start()
    dfs = HttpNameNode(cluster.url, timeout_s=DEADLINE_S)
    dfs.rename("/machines/alice", "/alice")
    wait_copied(cluster)
    lose_namenode(cluster)
    cluster.namenode.start()
    wait_open(cluster)
    wait_until(lambda: dfs.status().exports[0].state == "alive", "the exporter is there")
    assert dfs.read_text("/alice/photos/file") == "file"
    assert not dfs.exists("/machines/alice")
    cluster.wait_healthy()
    exporter.stop()


def test_an_exporter_that_is_stopped_is_not_taken_for_lost(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/x")
    exporter.start()
    assert exporter.stop() == 0
    logged = cluster.namenode.log.read_text()
    assert "exporter stopped" in logged
    assert "exporter disconnected" not in logged


def test_an_exporter_that_is_starting_does_not_say_that_a_file_is_missing(make_cluster: MakeCluster) -> None:
    """It listens before the namenode has told it the numbers of its folders, and passes outlive a process."""
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/x")
    (exporter.root / "file").write_text("theirs")
    exporter.start()
    address = address_of(cluster.url, "/fs/x/file").removeprefix(exporter.url)
    exporter.stop()
    cluster.namenode.pause()
    try:
        Server.start(exporter)
        wait_until(lambda: exporter.log.read_text().count(" serving ") == 2, "it listens")
        assert call(exporter.url, "GET", address).error == "EAWAY"
    finally:
        cluster.namenode.resume()
    wait_until(lambda: call(exporter.url, "GET", address).body == b"theirs", "it has its numbers")
    exporter.stop()
