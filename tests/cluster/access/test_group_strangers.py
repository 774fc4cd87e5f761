"""Somebody who reaches the namenodes of a group, and has not their key: he takes no part, learns nothing, and comes no
further at one that follows than at the one that leads."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import aiohttp
import msgspec
import pytest
import requests
from aiohttp import WSMsgType

from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.replication.raft.messages import AskVote
from dfslib.namenode.replication.raft.sealing import Hello, Purpose, Secret, decode_greeting, encode
from dfslib.security.keys import root_of
from dfslib.wire import routes
from dfslib.wire.api import GROUP, INTERNAL_ENDPOINTS, Endpoint, Who
from tests.cluster.harness.group import Group
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.real_cluster import Server, wait_until
from tests.cluster.harness.tls_cluster import Authority
from tests.deadline import DEADLINE_S

T = TypeVar("T")
SECRET = b"correct horse battery staple"
STRANGE = Peer(9, "http://127.0.0.1:9", "e" * 32)
LATER = 1 << 40
VOTE_FOR_ME = [AskVote("e" * 32, "", LATER, LATER, LATER, False, True)]


@pytest.fixture(scope="module")
def group(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Group]:
    folder = tmp_path_factory.mktemp("group")
    (folder / "secret").write_bytes(SECRET)
    made = Group(folder, datanodes=1, DFS_SECRET_FILE=str(folder / "secret"))
    try:
        made.start()
        made.wait_ready()
        yield made
    finally:
        made.stop()


def ask(server: Server, method: str, path: str, body: bytes | None = None, **headers: str) -> Answer:
    """Also where it has just begun anew: on a slow machine another one may lead at any time."""
    found: list[Answer] = []

    def is_answered() -> bool:
        with contextlib.suppress(ConnectionError):
            found.append(call(server.url, method, path, body, **headers))
        return bool(found) and found[-1].status != 503

    wait_until(is_answered, f"{server.name} answers")
    return found[-1]


def require_whole(group: Group) -> None:
    """That nobody came into the group, or led it into a later term."""
    found = ask(group.leader(), "GET", routes.CLUSTER_NAMENODES).json()["namenodes"]
    assert [one["id"] for one in found] == [1, 2, 3]
    assert max(one["term"] for one in found) < LATER


def both(group: Group) -> tuple[Server, Server]:
    return group.leader(), group.follower()


@pytest.mark.parametrize("endpoint", GROUP, ids=lambda endpoint: endpoint.path)
def test_members_answer_nobody_without_their_key(group: Group, endpoint: Endpoint) -> None:
    presence = {"id": 9, "folder": "e" * 32, "state": "empty", "peers": [{"id": 9, "url": STRANGE.url}]}
    invitation = {"folder": "e" * 32, "founders": [{"id": 9, "url": STRANGE.url, "folder": "e" * 32}]}
    body = msgspec.json.encode(presence | invitation) if endpoint.method == "POST" else None
    for server in both(group):
        for number, proof in enumerate(("", "x", f"{'0' * 32} {'0' * 64}", "\N{SNOWMAN}".encode().decode("latin-1"))):
            named = f"{server.name}-{endpoint.path.rpartition('/')[2]}-{number}"
            shown = {"X_DFS_Proof": proof, "X_DFS_Request_Id": named}
            answer = ask(server, endpoint.method, endpoint.path, body, **shown)
            assert (answer.status, answer.error) == ((403, "EACCES") if body else (400, "EINVAL"))
            if body:
                (line,) = [line for line in server.log.read_text().splitlines() if f"request={named}" in line]
                assert f"dfs.audit refused who=anybody method=POST path={endpoint.path} address=127.0.0.1" in line
    require_whole(group)


async def again(attack: Callable[[], Awaitable[T]]) -> T:
    """Until the members are there for all of it."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                return await attack()
            except aiohttp.ClientError:
                await asyncio.sleep(0.1)


@pytest.mark.parametrize("purpose", ["messages", "snapshot"])
def test_nobody_votes_or_is_elected_without_their_key(group: Group, purpose: Purpose) -> None:
    """Nor with what he has heard of others: here, of one who has it."""
    key = root_of(SECRET).first.of_namenodes()

    async def greeted(client: aiohttp.ClientSession, server: Server, key: bytes) -> tuple[Secret, Hello, bytes]:
        """The connection's secret, how it was begun, and what came of that."""
        async with client.ws_connect(f"{server.url}/group/{purpose}") as socket:
            greeting = decode_greeting(await socket.receive_bytes())
            hello = Hello(b"n" * 16, STRANGE, greeting.name, b"", greeting.protocol)
            secret = Secret(key, purpose, greeting, hello)
            hello = msgspec.structs.replace(hello, proof=secret.proof("connects"))
            await socket.send_bytes(encode(hello))
            message = await socket.receive()
            return secret, hello, message.data if message.type is WSMsgType.BINARY else b""

    async def ends(client: aiohttp.ClientSession, server: Server, *frames: bytes) -> bool:
        """Whether the connection does, with nothing said, once these are sent."""
        async with client.ws_connect(f"{server.url}/group/{purpose}") as socket:
            await socket.receive_bytes()
            for frame in frames:
                await socket.send_bytes(frame)
            return (await socket.receive()).type is WSMsgType.CLOSE

    async def attack() -> None:
        async with aiohttp.ClientSession() as client:
            for server in both(group):
                secret, hello, said = await greeted(client, server, key)
                assert said == secret.proof("answers")
                assert (await greeted(client, server, b"k" * 32))[2] == b""
                vote = secret.seal("connects").close(b"\0" + encode(VOTE_FOR_ME))
                for frames in ((encode(hello), vote), (encode(hello)[:-1],), (vote,), (b"",)):
                    assert await ends(client, server, *frames)

    asyncio.run(again(attack))
    require_whole(group)


def test_a_frame_that_is_sent_again_or_changed_ends_the_connection(group: Group) -> None:
    key = root_of(SECRET).first.of_namenodes()

    async def speak(server: Server, *changes: int) -> WSMsgType:
        async with aiohttp.ClientSession() as client, client.ws_connect(f"{server.url}/group/messages") as socket:
            greeting = decode_greeting(await socket.receive_bytes())
            hello = Hello(b"n" * 16, STRANGE, greeting.name, b"", greeting.protocol)
            secret = Secret(key, "messages", greeting, hello)
            await socket.send_bytes(encode(msgspec.structs.replace(hello, proof=secret.proof("connects"))))
            await socket.receive_bytes()
            frame = secret.seal("connects").close(b"\0" + encode([]))
            for change in changes:
                await socket.send_bytes(frame[:-1] + bytes((frame[-1] ^ change,)))
            return (await socket.receive()).type

    for changes in ((0, 0), (1,)):
        assert asyncio.run(again(partial(speak, group.leader(), *changes))) is WSMsgType.CLOSE
    require_whole(group)


@pytest.mark.parametrize("headers", [{"Origin": "https://evil.example"}, {"Host": "evil.example"}], ids=str)
def test_no_page_of_another_site_speaks_to_a_member(tmp_path: Path, headers: dict[str, str]) -> None:
    """Without a secret members believe their own machine, where somebody may have a browser."""
    group = Group(tmp_path, namenodes=1)
    presence = msgspec.json.encode({"id": 9, "folder": "e" * 32, "state": "empty", "peers": [{"id": 9, "url": "x"}]})
    try:
        group.start()
        url = f"{group.namenodes[0].url}{routes.GROUP_PRESENCE}"
        assert requests.post(url, presence, timeout=DEADLINE_S).status_code == 200
        assert requests.post(url, presence, timeout=DEADLINE_S, headers=headers).status_code == 403
    finally:
        group.stop()


@pytest.mark.parametrize(
    "endpoint", [one for one in INTERNAL_ENDPOINTS if one.who is Who.NODE], ids=lambda endpoint: endpoint.path
)
def test_a_namenode_that_follows_is_no_way_around_a_datanodes_key(group: Group, endpoint: Endpoint) -> None:
    follower = group.follower()
    path = endpoint.path.format(ino=1, block="0" * 16)
    body = b"{}" if endpoint.method == "POST" else None
    for shown in ({}, {"X_DFS_Signature": "?"}):
        answer = ask(follower, endpoint.method, path, body, **shown)
        assert answer.status in (400, 403), answer
    enrolled = ask(follower, "POST", routes.CLUSTER_ENROL, b'{"node_id": "%b"}' % (b"f" * 32))
    assert (enrolled.status, enrolled.error) == (403, "EUNPROVEN")


def test_the_one_that_leads_tells_who_runs_the_group(group: Group) -> None:
    follower = group.follower()
    for method, path, status in (
        ("GET", "", 200),
        ("POST", "/remove?namenode=9", 404),
        ("POST", "/add?namenode=9", 400),
    ):
        named = f"runs{path.partition('?')[0]}"
        answer = ask(follower, method, routes.CLUSTER_NAMENODES + path, None, X_DFS_Request_Id=named)
        assert answer.status == status
        lines = [line for server in group.namenodes for line in server.log.read_text().splitlines()]
        assert [line for line in lines if f"request={named} " in line and "administration who=anybody" in line]


def test_a_whole_url_may_be_asked_for_at_any_member(group: Group) -> None:
    for server in both(group):
        answer = ask(server, "GET", "http://localhost/fs/?limit=1")
        assert (answer.status, answer.json()["entries"]) == (200, []), answer


def again_by_requests(method: str, url: str, **options: Any) -> requests.Response:
    """As `ask`."""
    found: list[requests.Response] = []

    def is_answered() -> bool:
        with contextlib.suppress(requests.ConnectionError):
            found.append(requests.request(method, url, timeout=DEADLINE_S, json={"node_id": "e" * 32}, **options))
        return bool(found)

    wait_until(is_answered, f"{url} answers")
    return found[0]


def test_with_certificates_a_namenode_that_follows_asks_for_one_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It was a way around them: the one that leads saw the certificate of who has passed it on."""
    authority, certificate = Authority(tmp_path / "ca"), tmp_path / "server.pem"
    authority.issue(certificate)
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(authority.file))
    group = Group(tmp_path, DFS_TLS_CERT=str(certificate), DFS_TLS_CA=str(authority.file), DFS_TLS_MUTUAL="1")
    try:
        group.start()
        theirs = [one for one in (*GROUP, *INTERNAL_ENDPOINTS) if one.who in (Who.NODE, Who.MEMBER)]
        for server in both(group):
            for method, path in {(one.method, one.path) for one in theirs} | {("POST", routes.CLUSTER_ENROL)}:
                url = server.url + path.format(ino=1, block="0" * 16)
                for shown in (None, str(certificate)):
                    answer = again_by_requests(method, url, cert=shown)
                    assert ("present a certificate" in answer.text) == (shown is None), (path, answer.text)
    finally:
        group.stop()
