"""An exporter that nobody reaches: the namenode carries all that is asked of it, over lines that the exporter makes."""

from __future__ import annotations

import asyncio
import errno
import http.client
import io
import os
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urljoin, urlsplit

import aiohttp
import msgspec
import pytest
import requests

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.namenode import HttpNameNode
from dfslib.model import ROOT
from dfslib.security import access_tokens
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import routes, session
from dfslib.wire.exporters import LINES_MAX, ExporterAnswer, ExporterRequest
from tests.children import child, peak_rss
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness import real_cluster
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.group import Group
from tests.cluster.harness.plain_http import Answer, address_of, call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.cluster.harness.stranger import Stranger
from tests.cluster.harness.tls_cluster import TlsCluster, running
from tests.deadline import DEADLINE_S

LONG = os.urandom(3 << 20)


@pytest.fixture(scope="module")
def exporter(cluster: Cluster) -> Iterator[Exporter]:
    """It names an address at which nobody listens, and is given no option."""
    made = Exporter(cluster, "/nat:rw", DFS_ADVERTISE_HOST="127.0.0.9")
    (made.root / "a").mkdir()
    (made.root / "a/long").write_bytes(LONG)
    with (made.root / "huge").open("wb") as file:
        file.truncate(8 << 30)
    made.start()
    yield made
    made.stop()


@pytest.fixture
def dfs(cluster: Cluster, exporter: Exporter) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url) as client:
        yield client


def get(url: str, **headers: str) -> requests.Response:
    return requests.get(url, headers={k.replace("_", "-"): v for k, v in headers.items()}, timeout=DEADLINE_S)


def begin(url: str) -> http.client.HTTPResponse:
    """An answer whose body nobody reads yet."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=DEADLINE_S)
    connection.request("GET", f"{parts.path}?{parts.query}", headers={"Connection": "close"})
    return connection.getresponse()


def test_http_is_as_at_the_exporter(cluster: Cluster, exporter: Exporter) -> None:
    url = f"{cluster.url}fs/nat/a/long"
    whole = get(url)
    assert (whole.content, whole.url.startswith(f"{cluster.url}exports/")) == (LONG, True)
    part = get(url, Range="bytes=5-9")
    assert (part.status_code, part.content, part.headers["Content-Range"]) == (206, LONG[5:10], "bytes 5-9/3145728")
    assert get(url, Range="bytes=0-1,7-9").headers["Content-Type"].startswith("multipart/byteranges; boundary=")
    assert get(whole.url, Range="bytes=99999999-").status_code == 416
    assert get(f"{cluster.url}fs/nat/huge", Range="bytes=-2").headers["Content-Range"].endswith(f"/{8 << 30}")
    assert get(whole.url, If_None_Match=whole.headers["ETag"]).status_code == 304
    assert get(whole.url, If_Match='"other"').status_code == 412
    assert requests.head(whole.url, timeout=DEADLINE_S).headers["Content-Length"] == str(len(LONG))
    assert get(f"{url}?download=true").headers["Content-Disposition"].startswith("attachment")
    with tarfile.open(fileobj=io.BytesIO(get(f"{cluster.url}fs/nat/a?archive=tar").content)) as archive:
        assert [(one.name, one.size) for one in archive] == [("a/long", len(LONG))]
    location = call(cluster.url, "GET", "/fs/nat/a/long").headers["location"]
    assert urljoin("https://proxy/dfs/fs/nat/a/long", location).startswith("https://proxy/dfs/exports/")
    assert "the namenode cannot reach this exporter" in exporter.log.read_text()


def test_clients_read_and_write(cluster: Cluster, dfs: HttpNameNode, exporter: Exporter) -> None:
    assert [(one.path, one.state, one.relayed) for one in dfs.status().exports] == [("/nat", "alive", True)]
    dfs.tee("/nat/b/new", LONG, parents=True)
    dfs.rename("/nat/b/new", "/nat/b/caf\udce9 ?")
    assert (exporter.root / "b/caf\udce9 ?").read_bytes() == dfs.cat("/nat/b/caf\udce9 ?") == LONG
    dfs.copy("/nat/a/long", "/adopted")
    assert dfs.cat("/adopted") == LONG
    with pytest.raises(FileNotFoundError):
        dfs.tee("/nat/none/new", LONG)

    async def read_at_once() -> list[bytes]:
        async with AsyncNameNode(cluster.url) as client:
            return list(await asyncio.gather(*(client.cat("/nat/a/long") for _ in range(20))))

    assert asyncio.run(read_at_once()) == [LONG] * 20


def test_readers_that_take_nothing_cost_little_and_hold_nobody_up(cluster: Cluster, dfs: HttpNameNode) -> None:
    url, before = address_of(cluster.url, "/fs/nat/huge"), peak_rss(cluster.namenode.pid)
    with ExitStack() as stack:
        stalled = [stack.enter_context(closing(begin(url))) for _ in range(8)]
        for _ in range(256):  # meanwhile all the others could have come as far
            assert len(stalled[0].read(1 << 20)) == 1 << 20
        assert dfs.cat("/nat/a/long") == LONG
        assert peak_rss(cluster.namenode.pid) - before < 64 << 20


def test_a_file_that_changes_is_cut_off(cluster: Cluster, exporter: Exporter) -> None:
    with (exporter.root / "changing").open("wb") as file:
        file.truncate(128 << 20)
        with closing(begin(address_of(cluster.url, "/fs/nat/changing"))) as answer:
            os.pwrite(file.fileno(), b"new", 0)
            with pytest.raises((http.client.IncompleteRead, ConnectionError)):
                answer.read()


def test_nothing_is_passed_on_without_a_pass_for_it(cluster: Cluster, exporter: Exporter) -> None:
    url = address_of(cluster.url, "/fs/nat/a/long")
    address, _, shown = url.partition("?")
    folder = address.removesuffix("/a/long")
    others = (f"{cluster.url}exports/{ino}/a/long?{shown}" for ino in ("1", "x", "9" * 30))
    for other in (address, f"{folder}/huge?{shown}", f"{folder}?{shown}", url.replace("user=", "user=1,1"), *others):
        refused = get(other)
        assert (refused.status_code, "by its path" in refused.text) == (403, True), other
    assert requests.put(url, b"mine", timeout=DEADLINE_S).status_code == 405
    for ticket in ("", "0" * 32):
        assert call(cluster.url, "GET", routes.with_pass(routes.CLUSTER_EXPORT_LINE, ticket)).error == "EUNPROVEN"


class Hostile:
    """An exporter of somebody who makes his own passes. It answers with a page, which has all that it was told."""

    def __init__(self, cluster: Cluster, digit: str, url: str = "") -> None:
        """`url`: where it says that it is; without one it is relayed."""
        self._cluster = cluster
        self._evil = Stranger(cluster.url, digit * 24 + "e0e0e0e0")
        self._evil.enrol()
        self._offer = ExporterRequest(
            self._evil.node, "", PROTOCOL_VERSION, 1, url, "", [f"/{digit}"], relay="never" if url else "always"
        )
        (self._ino,) = self._offered().inodes

    def _offered(self) -> ExporterAnswer:
        answer = self._evil.ask("POST", routes.CLUSTER_EXPORT, msgspec.json.encode(self._offer))
        return msgspec.json.decode(answer.body, type=ExporterAnswer)

    def path(self, name: bytes) -> str:
        """At the namenode."""
        shown = access_tokens.sign_access_token(self._evil.key, access_tokens.of_exported(self._ino, name), time.time())
        return routes.with_pass(f"{routes.EXPORTS}/{self._ino}/{name.decode()}", shown)

    def get(self, name: bytes, **headers: str) -> Answer:
        """What a client is answered."""
        self._offered()
        with ThreadPoolExecutor(1) as pool:
            asking = pool.submit(partial(call, self._cluster.url, "GET", self.path(name), None, **headers))
            while not asking.done():
                for ticket in self._offered().tickets:
                    asyncio.run(self._serve(ticket))
                    return asking.result()
            return asking.result()

    async def _serve(self, ticket: str) -> None:
        address = routes.with_pass(routes.CLUSTER_EXPORT_LINE, ticket)
        async with aiohttp.ClientSession(self._cluster.url) as http, http.ws_connect(address) as line:
            told = await line.receive_bytes()
            head = b"Content-Type: text/html\r\nSet-Cookie: a=b; Domain=invalid; Path=/\r\nConnection: close"
            await line.send_bytes(b"HTTP/1.1 200 OK\r\n%b\r\nContent-Length: %d\r\n\r\n%b" % (head, len(told), told))


def test_an_exporter_learns_no_token_and_has_no_page_at_the_namenode(make_cluster: MakeCluster) -> None:
    evil = Hostile(make_cluster(0), "f")
    text, page = (
        evil.get(name, Cookie="dfs_token=secret", Authorization="Bearer secret") for name in (b"x.txt", b"x.html")
    )
    assert text.status == 200
    assert (b"secret" in text.body, b"Signature" in text.body, "set-cookie" in text.headers) == (False, False, False)
    assert text.headers["content-type"].startswith("text/plain")
    assert page.headers["content-security-policy"] == "sandbox"


def test_nobody_reads_other_servers_through_the_namenode(make_cluster: MakeCluster) -> None:
    """An exporter names any address that it likes."""

    class Inner(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\nsecret")

    cluster = make_cluster(0)
    with HTTPServer(("127.0.0.1", 0), Inner) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        evil = Hostile(cluster, "f", f"http://127.0.0.1:{server.server_port}")
        answer = call(cluster.url, "GET", evil.path(b"../../admin"))
        server.shutdown()
    assert (answer.status, b"secret" in answer.body) == (403, False)


def test_an_exporter_adds_nothing_to_what_another_one_is_asked(make_cluster: MakeCluster) -> None:
    """Cookies would fill the namenode's memory, and make its requests to all others too long."""
    cluster = make_cluster(0)
    assert Hostile(cluster, "f").get(b"x").status == 200
    told = Hostile(cluster, "d").get(b"x")
    assert (told.status, b"Cookie" in told.body) == (200, False)


def test_two_behind_nat_may_name_the_same_address(cluster: Cluster, dfs: HttpNameNode) -> None:
    """And a third one has it where the namenode is."""
    near = Exporter(cluster, "/near", "near")
    same = {"DFS_ADVERTISE_HOST": "127.0.0.1", "DFS_PORT": str(near.port)}
    far = [Exporter(cluster, f"/far{n}", f"far{n}", DFS_HOST=f"127.0.0.{n}", **same) for n in (2, 3)]
    with ExitStack() as stack:
        for one in (near, *far):
            (one.root / "who").write_text(one.name)
            one.start()
            stack.callback(one.stop)
        assert [dfs.read_text(f"/{one.name}/who") for one in (near, *far)] == ["near", "far2", "far3"]
        assert {one.path for one in dfs.status().exports if not one.relayed} == {"/near"}
    assert {one.path for one in dfs.status().exports if not one.relayed} == {"/near"}


async def address_for_mounts(cluster: Cluster, name: bytes) -> str:
    mount = Client(cluster.url)
    await mount.connect()
    found = await mount(session.GetExport((await mount.attributes(session.Lookup(ROOT, name))).attr.ino))
    await mount.close()
    assert isinstance(found, session.Exporter)
    return found.url


def client_at(address: str, cluster: Cluster) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(cluster.url, connector=aiohttp.TCPConnector(limit=0, local_addr=(address, 0)))


def test_who_has_his_share_of_the_lines_waits_and_others_do_not(cluster: Cluster, exporter: Exporter) -> None:
    async def crowd() -> None:
        url = await address_for_mounts(cluster, b"nat")
        async with client_at("127.0.0.5", cluster) as greedy, client_at("127.0.0.6", cluster) as other:
            sockets = await asyncio.gather(*(greedy.ws_connect(url) for _ in range(LINES_MAX // 2)))
            asked: list[Any] = [greedy.ws_connect(url), greedy.get("/fs/nat/a/long"), greedy.put("/fs/nat/u", data="x")]
            more = list(map(asyncio.ensure_future, [*asked, greedy.post("/fs/nat/a/long?op=copy&to=/copied")]))
            assert not (await asyncio.wait(more, timeout=0.2))[0]
            async with other.ws_connect(url), other.get("/fs/nat/a/long") as answer:
                assert await answer.read() == LONG
            assert not any(one.done() for one in more)
            await asyncio.gather(*(socket.close() for socket in sockets))
            for one in more:
                async with await one:
                    pass

    asyncio.run(crowd())


def test_lines_do_not_take_the_descriptors_that_the_namenode_needs(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    cluster.namenode.stop()
    cluster.namenode.command_prefix = ["prlimit", "--nofile=200"]  # 100 for connections
    cluster.namenode.start()
    exporter = Exporter(cluster, "/x", DFS_EXPORT_RELAY="always")
    exporter.start()

    async def crowd() -> int:
        url = await address_for_mounts(cluster, b"x")
        sockets: list[aiohttp.ClientWebSocketResponse[bool]] = []
        async with client_at("127.0.0.1", cluster) as http:
            with suppress(aiohttp.ClientError):
                while len(sockets) < LINES_MAX:
                    sockets.append(await http.ws_connect(url))
            await asyncio.gather(*(socket.close() for socket in sockets))
        return len(sockets)

    assert 0 < asyncio.run(crowd()) <= 100 // 4, "the client's connection, the exporter's, and a pair of sockets"
    wait_until(lambda: call(cluster.url, "GET", "/fs/x").status == 200, "it is relayed as before")
    exporter.stop()


@pytest.mark.parametrize("how", ["killed", "silent"])
def test_lines_end_with_their_exporter(make_cluster: MakeCluster, how: str) -> None:
    cluster = make_cluster(0, DFS_SUSPECT_AFTER="2.5")
    exporter = Exporter(cluster, "/x", DFS_EXPORT_RELAY="always")
    with (exporter.root / "huge").open("wb") as file:
        file.truncate(8 << 30)
    exporter.start()
    leave, come_back = (exporter.kill, exporter.start) if how == "killed" else (exporter.pause, exporter.resume)
    with HttpNameNode(cluster.url) as dfs, ExitStack() as stack:
        stack.callback(exporter.kill)
        answer = stack.enter_context(closing(begin(address_of(cluster.url, "/fs/x/huge"))))
        leave()
        with suppress(ConnectionError):
            while answer.read(1 << 20):
                pass
        assert answer.length, "it has broken off"
        with pytest.raises(OSError) as caught:
            dfs.ls("/x")
        assert caught.value.errno == errno.EIO
        come_back()
        wait_until(lambda: dfs.status().exports[0].state == "alive", "it is there again")
        assert dfs.stat("/x/huge").size == 8 << 30


def test_who_alone_does_not_reach_it_is_told_what_helps(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/x", DFS_PUBLIC_URL="http://127.0.0.9:9")
    (exporter.root / "file").write_text("theirs")
    exporter.start()
    with HttpNameNode(cluster.url, timeout_s=0.5) as dfs, pytest.raises(ConnectionError, match="dfs export --relay"):
        dfs.cat("/x/file")
    exporter.stop()
    command = [sys.executable, "dfs.py", "export", "--relay", f"{exporter.root}=/x", cluster.url]
    command += ["--data-dir", exporter.env["DFS_EXPORT_STATE"], "--public-url", exporter.env["DFS_PUBLIC_URL"]]
    with child(command, cwd=real_cluster.ROOT) as process, HttpNameNode(cluster.url) as dfs:
        wait_until(lambda: dfs.status().exports[0].state == "alive", "it is there again")
        assert dfs.read_text("/x/file") == "theirs"
        process.terminate()


def test_tokens_hold(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/x", DFS_EXPORT_RELAY="always")
    for name, mode in (("open", 0o644), ("private", 0o600)):
        (exporter.root / name).write_text(name)
        (exporter.root / name).chmod(mode)
    exporter.root.chmod(0o755)
    exporter.start()
    with administering(cluster) as keeper, HttpNameNode(cluster.url, token=keeper.create_token(uid=4711).token) as ann:
        assert ann.read_text("/x/open") == "open"
        with pytest.raises(PermissionError):
            ann.read_text("/x/private")
        assert get(f"{cluster.url}fs/x/open").status_code == 401
    exporter.stop()


@pytest.mark.parametrize("mutual", ["0", "1"])
def test_with_tls(tmp_path: Path, mutual: str) -> None:
    """It needs no certificate, unless servers have to show one."""
    with running(TlsCluster(tmp_path, 0, DFS_TLS_MUTUAL=mutual)) as cluster:
        files = {"DFS_TLS_CA": str(cluster.authority.file), "DFS_TLS_MUTUAL": mutual}
        files |= {"DFS_TLS_CERT": str(cluster.certificate)} if mutual == "1" else {}
        exporter = Exporter(cluster, "/x:rw", DFS_ADVERTISE_HOST="127.0.0.9", **files)
        exporter.start()
        with HttpNameNode(cluster.url) as dfs:
            dfs.tee("/x/file", LONG)
            assert dfs.cat("/x/file") == (exporter.root / "file").read_bytes() == LONG
        exporter.stop()


def test_through_followers_and_with_another_leader(tmp_path: Path) -> None:
    group = Group(tmp_path)
    with ExitStack() as stack:
        stack.callback(group.stop)
        group.start()
        group.wait_ready()
        leader = group.leader()
        first, second = (one for one in group.namenodes if one is not leader)
        exporter = Exporter(group, "/x:rw", DFS_EXPORT_RELAY="always", DFS_NAMENODE_URL=f"{first.url},{second.url}")
        exporter.start()
        stack.callback(exporter.stop)
        dfs = stack.enter_context(group.client(second))
        dfs.tee("/x/file", LONG)
        assert dfs.cat("/x/file") == LONG
        leader.kill()
        wait_until(lambda: dfs.status().exports[0].state == "alive", "it has found the next leader")
        assert dfs.cat("/x/file") == LONG
