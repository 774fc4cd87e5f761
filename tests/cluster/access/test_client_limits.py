"""A client that asks for too much waits, is refused, and goes on after that; the others notice nothing."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest

from dfslib.errors import LimitReached
from dfslib.mount.vfs import VFS
from dfslib.runtime.system import SYSTEM
from dfslib.vfs.options import Options
from dfslib.wire import session as wire
from http_client import AsyncNameNode, HttpNameNode
from tests.cluster.access.test_tokens import make_token
from tests.cluster.api.test_sessions import Client, file, name
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.deadline import DEADLINE_S

REQUESTS = 5
BYTES = 1 << 20
AT_ONCE = 40
"""Many more than are done at once, or within the second for which one waits."""


class Limited:
    """A cluster with low limits, and an admin who has none."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.url = cluster.url
        self.admin = make_token(cluster, "rights=admin")

    def somebody(self) -> str:
        """The token of somebody who has asked for nothing yet."""
        return make_token(self.cluster, "rights=rw", Authorization=f"Bearer {self.admin}")

    def ask(self, token: str, method: str, path: str, body: bytes | None = None) -> Answer:
        return call(self.url, method, path, body, Authorization=f"Bearer {token}")

    def refused(self, limit: str) -> float:
        metrics = self.ask(self.admin, "GET", "/metrics").body.decode()
        return float(metrics.partition(f'dfs_namenode_limited_total{{limit="{limit}"}} ')[2].partition("\n")[0])


@pytest.fixture(scope="module")
def limited(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Limited]:
    limits = {"DFS_LIMIT_REQUESTS": str(REQUESTS), "DFS_LIMIT_BYTES": str(BYTES), "DFS_LIMIT_SESSIONS": "2"}
    cluster = Cluster(tmp_path_factory.mktemp("limited"), 1, **limits)
    try:
        cluster.start()
        yield Limited(cluster)
    finally:
        cluster.stop()


def test_an_eager_client_is_refused_for_a_while_and_the_others_are_served(limited: Limited) -> None:
    eager, other = limited.somebody(), limited.somebody()
    with ThreadPoolExecutor(AT_ONCE) as threads:
        asked = [threads.submit(limited.ask, eager, "GET", "/fs/") for _ in range(AT_ONCE)]
        assert limited.ask(other, "GET", "/fs/").status == 200
        answers = [one.result() for one in asked]
    assert {answer.status for answer in answers} == {200, 429}
    refused = [answer for answer in answers if answer.status == 429]
    assert {answer.error for answer in refused} == {"ELIMIT"}
    assert all(int(answer.headers["retry-after"]) >= 1 for answer in refused)
    assert limited.refused("requests") >= len(refused)
    wait_until(lambda: limited.ask(eager, "GET", "/fs/").status == 200, "he is served again")
    log = limited.cluster.namenode.log.read_text()
    assert log.count(f"limit reached who={eager.split('_')[1]}") == 1


def test_who_is_not_let_in_has_limits_too(limited: Limited) -> None:
    with ThreadPoolExecutor(AT_ONCE) as threads:
        answers = list(threads.map(lambda _: call(limited.url, "GET", "/fs/").status, range(AT_ONCE)))
    assert set(answers) == {401, 429}


def test_python_goes_on_after_a_refusal(limited: Limited) -> None:
    before = limited.refused("requests")
    dfs = HttpNameNode(limited.url, token=limited.somebody())
    with ThreadPoolExecutor(20) as threads:
        list(threads.map(lambda number: dfs.mkdir(f"/threads{number}"), range(20)))
    assert limited.refused("requests") > before

    async def main() -> None:
        async with AsyncNameNode(limited.url, token=limited.somebody()) as dfs:
            await asyncio.gather(*(dfs.mkdir(f"/tasks{number}") for number in range(20)))

    before = limited.refused("requests")
    asyncio.run(main())
    assert limited.refused("requests") > before
    names = {entry["name"] for entry in limited.ask(limited.admin, "GET", "/fs/").json()["entries"]}
    assert {f"{kind}{number}" for kind in ("threads", "tasks") for number in range(20)} <= names


def test_of_a_refused_upload_nothing_is_read_and_nothing_is_done(limited: Limited) -> None:
    address, token = urlsplit(limited.url), limited.somebody()
    connections = []
    for number in range(AT_ONCE):
        connection = socket.create_connection((address.hostname, address.port), DEADLINE_S)
        connection.sendall(
            f"PUT /fs/upload{number} HTTP/1.1\r\nHost: {address.netloc}\r\nAuthorization: Bearer {token}\r\n"
            "Content-Length: 1000000\r\nExpect: 100-continue\r\n\r\n".encode()
        )
        connections.append(connection)
    statuses = []
    for connection in connections:
        with connection, connection.makefile("rb") as answer:
            statuses.append(int(answer.readline().split()[1]))
            if statuses[-1] == 429:
                assert b"connection: close\r\n" in [line.lower() for line in iter(answer.readline, b"\r\n")]
    assert set(statuses) == {100, 429}
    names = {entry["name"] for entry in limited.ask(limited.admin, "GET", "/fs/").json()["entries"]}
    assert not any(found.startswith("upload") for found in names)


def test_an_upload_is_slowed(limited: Limited) -> None:
    token, content = limited.somebody(), bytes(range(256)) * (3 << 12)
    began_s = time.monotonic()
    assert limited.ask(token, "PUT", "/fs/large", content).status == 201
    assert time.monotonic() - began_s > 1, "3 MiB at 1 MiB a second, the first one at once"
    parts = urlsplit(limited.ask(limited.admin, "GET", "/fs/large").headers["location"])
    assert call(f"http://{parts.netloc}", "GET", f"{parts.path}?{parts.query}").body == content


def test_who_wants_many_bytes_is_redirected_to_no_further_file(limited: Limited) -> None:
    token = limited.somebody()
    assert limited.ask(limited.admin, "PUT", "/fs/larger", bytes(10 * BYTES)).status == 201
    assert [limited.ask(token, "GET", "/fs/larger").status for _ in range(2)] == [307, 429]
    assert limited.ask(token, "HEAD", "/fs/larger").status == 200
    assert limited.refused("bytes") == 1


def test_a_mount_is_slowed_and_all_that_it_asks_for_is_done_once(limited: Limited) -> None:
    async def main() -> None:
        client = Client(limited.url, limited.somebody())
        await client.connect()
        began_s, names = time.monotonic(), [name() for _ in range(4 * REQUESTS)]
        asked = [await client.send(file(one)) for one in names]
        answers = [await client.answer(seq) for seq in asked]
        took_s = time.monotonic() - began_s
        await client.close()
        assert all(isinstance(answer, wire.Attributes) and answer.created for answer in answers)
        assert took_s > 2, "a burst at once, and the others at their rate"

    asyncio.run(main())


def test_one_mount_too_many_is_told_so(limited: Limited) -> None:
    async def main() -> None:
        token = limited.somebody()
        mounts = [Client(limited.url, token) for _ in range(3)]
        for mount in mounts[:2]:
            assert isinstance(await mount.connect(), wire.Welcome)
        refusal = await mounts[2].connect()
        assert isinstance(refusal, wire.Failure)
        assert refusal.error == "ELIMIT"
        await mounts[2].close()
        vfs = VFS(limited.url, "one more", Options(1 << 20, DEADLINE_S, token=token), SYSTEM)
        with pytest.raises(LimitReached, match="2 mounts"):
            await vfs.start()
        other = Client(limited.url, limited.somebody())
        assert isinstance(await other.connect(), wire.Welcome)
        await mounts[0].close()
        assert isinstance(await mounts[0].connect(), wire.Welcome), "one that comes back is none more"
        await mounts[0](wire.Goodbye())
        assert isinstance(await mounts[2].connect(), wire.Welcome)
        for client in (*mounts, other):
            await client.close()

    asyncio.run(main())
