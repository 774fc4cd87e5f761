"""Somebody who reaches the ports of datanodes, and the namenode's addresses for them: he gets nothing, and changes
nothing. Of all that is declared in wire/api.py, with whatever he may have found."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from os import urandom
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest

from dfslib.model import BlockId
from dfslib.runtime import local_sockets
from dfslib.runtime.linux_calls import memfd_create
from dfslib.security import access_tokens
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import local, routes
from dfslib.wire.api import DATANODE, INTERNAL_ENDPOINTS, Endpoint, Who
from dfslib.wire.grants import encode_grant
from dfslib.wire.messages import ClusterBody, decode
from dfslib.wire.session import BlockGrant, Target
from tests.cluster.harness.leave import granted, key_of, leave, reading_key
from tests.cluster.harness.plain_http import Answer, address_of, call, read_file
from tests.cluster.harness.real_cluster import LOCAL_SOCKETS, Cluster, MakeCluster, wait_until
from tests.cluster.harness.stranger import Stranger
from tests.deadline import DEADLINE_S

DATA = b"pay 100 to Alice"


class Known(NamedTuple):
    """What a stranger may know of a file."""

    ino: str
    version: str
    block: str


@pytest.fixture(scope="module")
def known(cluster: Cluster) -> Known:
    call(cluster.url, "PUT", "/fs/bank.txt", DATA)
    headers = call(cluster.url, "HEAD", "/fs/bank.txt").headers
    root = Path(cluster.datanodes[0].env["DFS_FS_ROOT"])

    def blocks() -> list[str]:
        return [path.name for path in root.glob("blocks/*/*") if DATA in path.read_bytes()]

    wait_until(blocks, "the datanodes have it")
    return Known(headers["x-dfs-inode"], headers["x-dfs-version"], *blocks())


def stored(cluster: Cluster) -> dict[str, bytes]:
    """All blocks, and the names of the copies of the metadata."""
    found: dict[str, bytes] = {}
    for server in cluster.datanodes:
        root = Path(server.env["DFS_FS_ROOT"])
        found |= {str(path): path.read_bytes() for path in root.glob("blocks/*/*")}
        found |= {str(path): b"" for path in root.glob("metadata/x*")}
    return found


def address(endpoint: Endpoint, known: Known) -> str:
    """As it is asked for."""
    path = endpoint.path.format(ino=known.ino, version=known.version, block=known.block, name="xyz", part="0-5")
    return path + {routes.BLOCKS: f"?reads={known.block}:0-5", f"{routes.TREES}/xyz": "?path=/"}.get(path, "")


def found_passes(cluster: Cluster, known: Known) -> Iterator[tuple[str, str]]:
    """What opens something, and not this datanode."""
    now, reading, own = time.time(), reading_key(cluster), key_of(cluster.datanodes[0])
    other = key_of(cluster.datanodes[1])
    block, ino = int(known.block, 16), int(known.ino)
    yield "none", ""
    yield "nonsense", "1234.abc"
    yield "of another datanode", access_tokens.sign_access_token(other, access_tokens.EVERYTHING, now)
    yield (
        "for everything, by the key of reading",
        access_tokens.sign_access_token(reading, access_tokens.EVERYTHING, now),
    )
    for name, key, what in (
        ("everything", own, access_tokens.EVERYTHING),
        ("blocks", reading, access_tokens.BLOCKS),
        ("batch", reading, access_tokens.of_batch()),
        ("file", reading, access_tokens.of_file(ino, int(known.version))),
        ("tree", reading, access_tokens.of_tree(b"/")),
        ("write", own, access_tokens.of_write(block)),
    ):
        yield f"expired, for {name}", access_tokens.sign_access_token(key, what, now - 2 * access_tokens.LASTS_S)
    yield (
        "for another file",
        access_tokens.sign_access_token(reading, access_tokens.of_file(ino + 1, int(known.version)), now),
    )
    yield "for another tree", access_tokens.sign_access_token(reading, access_tokens.of_tree(b"/other"), now)
    yield "for another block", access_tokens.sign_access_token(own, access_tokens.of_write(block + 1), now)
    yield (
        "for this block at another datanode",
        access_tokens.sign_access_token(other, access_tokens.of_write(block), now),
    )


@pytest.mark.parametrize("endpoint", DATANODE, ids=lambda endpoint: f"{endpoint.method} {endpoint.path}")
def test_a_datanode_answers_nobody_without_a_pass(cluster: Cluster, known: Known, endpoint: Endpoint) -> None:
    url, before = cluster.datanode_urls[0], stored(cluster)
    path = address(endpoint, known)
    if endpoint.who is Who.OPEN or endpoint.path == routes.METRICS:  # test_closed.py has those of a public datanode
        assert call(url, endpoint.method, path).status == 200
        return
    for name, shown in found_passes(cluster, known):
        body = None if endpoint.method == "GET" else b"pay 999 to Mallo"
        as_header = call(url, endpoint.method, path, body, X_DFS_Pass=shown)
        in_url = call(url, endpoint.method, routes.with_pass(path, shown), body)
        for answer in (as_header, in_url):
            assert (answer.status, answer.error) == (403, "EACCES"), name
            assert DATA not in answer.body
    assert stored(cluster) == before
    empty = b"" if endpoint.method != "GET" else None
    answer = call(url, endpoint.method, path, empty, X_DFS_Pass=leave(cluster.datanodes[0]))
    assert answer.status != 403, "who has the key may"
    if endpoint.method == "DELETE" and endpoint.path.startswith(routes.BLOCKS):
        wait_until(lambda: len(stored(cluster)) >= len(before), "what was deleted for the test is copied again")


def test_short_requests_are_no_way_around_it(cluster: Cluster, known: Known) -> None:
    """What the framework never sees (short_requests.py), once more after one that was right."""
    url, path = cluster.datanode_urls[0], f"/blocks/{known.block}"
    shown = reading_pass(cluster)
    for _ in range(2):
        assert call(url, "GET", path, Range="bytes=0-3", X_DFS_Pass=shown).body == DATA[:4]
        for name, found in found_passes(cluster, known):
            assert call(url, "GET", path, Range="bytes=0-3", X_DFS_Pass=found).status == 403, name
        assert call(url, "GET", path, Range="bytes=0-3").status == 403


def test_a_grant_that_the_namenode_did_not_give_sends_nothing(cluster: Cluster, known: Known) -> None:
    """Neither to datanodes, nor anywhere else."""
    nodes = decode(call(cluster.url, "GET", "/cluster").body, ClusterBody).nodes
    targets = [Target(node.id, node.url) for node in nodes]  # type: ignore[arg-type]
    block = int(known.block, 16) + 1
    right = granted(cluster, BlockGrant(block, targets, 1))  # type: ignore[arg-type]
    before = stored(cluster)
    replace = msgspec.structs.replace
    elsewhere = [replace(right.targets[0], url="http://127.0.0.9:9/admin?x="), *right.targets[1:]]
    for grant in (
        replace(right, sending=""),
        replace(right, targets=elsewhere),
        replace(right, targets=right.targets[:1]),
        replace(right, required=2),
        replace(right, block=block + 1),
    ):
        for name, shown in found_passes(cluster, known):
            answer = ask_granted(cluster, grant, X_DFS_Pass=shown)
            assert answer.status == 403, (grant, name, answer)
    assert stored(cluster) == before
    unwritten = replace(right, targets=[replace(target, writing="") for target in right.targets])
    assert ask_granted(cluster, unwritten).status == 503, "the datanodes refuse it"
    assert stored(cluster) == before
    assert ask_granted(cluster, right).status == 201


def ask_granted(cluster: Cluster, grant: BlockGrant, **headers: str) -> Answer:
    path = f"/blocks/{grant.block:016x}"
    return call(cluster.datanode_urls[0], "PUT", path, b"x", X_DFS_Grant=encode_grant(grant), **headers)


def test_the_datanodes_socket_gives_nobody_a_file_without_the_pass(cluster: Cluster, known: Known) -> None:
    """Nor does it take a block, or get stuck at what is no message, or no memory."""
    nodes = {node.url: node for node in decode(call(cluster.url, "GET", "/cluster").body, ClusterBody).nodes}
    node = nodes[f"{cluster.datanode_urls[0]}/"]
    block, before = BlockId(int(known.block, 16)), stored(cluster)
    unasked = BlockGrant(BlockId(block + 1), [Target(node.id, node.url)], 1)  # type: ignore[arg-type]

    def ask(packet: bytes, *descriptors: int) -> tuple[local.FromDatanode | None, list[int]]:
        """On a connection of its own; None where that ends."""
        with local_sockets.connect(LOCAL_SOCKETS, node.id) as connection:
            connection.settimeout(DEADLINE_S)
            assert local.decode_from_datanode(connection.recv(local.PACKET_MAX)) == local.Here(node.id)  # type: ignore[arg-type]
            socket.send_fds(connection, [packet], descriptors)
            answer, found, _, _ = socket.recv_fds(connection, local.PACKET_MAX, 1)
            return (local.decode_from_datanode(answer) if answer else None), found

    for name, shown in found_passes(cluster, known):
        answer, found = ask(local.encode(local.Get(1, block, shown)))
        assert (isinstance(answer, local.Refused) and answer.error, found) == ("EACCES", []), name
    put = local.encode(local.Put(1, unasked, 4, True))
    with memory(b"data") as data, (cluster.folder / "data1" / "identity.json").open("rb") as file:
        answer, _ = ask(put, data)
        assert isinstance(answer, local.Refused)
        assert answer.error == "EACCES"
        answer, _ = ask(put, file.fileno())
        assert isinstance(answer, local.Refused)
        assert answer.error == "EINVAL"
    for packet in (b"", b"\xff", put, put[:-1], local.encode(local.Get(1, block))[:-1], bytes(local.PACKET_MAX + 1)):
        assert ask(packet) == (None, [])
    assert stored(cluster) == before
    assert "dfs.audit refused who=uid:" in cluster.datanodes[0].log.read_text()
    answer, found = ask(local.encode(local.Get(1, block, reading_pass(cluster))))
    assert answer == local.Given(1)
    os.close(*found)


@contextmanager
def memory(data: bytes) -> Iterator[int]:
    descriptor = memfd_create("data")
    try:
        os.write(descriptor, data)
        yield descriptor
    finally:
        os.close(descriptor)


def reading_pass(cluster: Cluster) -> str:
    return access_tokens.sign_access_token(reading_key(cluster), access_tokens.BLOCKS, time.time())


def test_curl_follows_a_redirect_and_the_url_stays_the_same(cluster: Cluster, known: Known) -> None:
    first, second = (address_of(cluster.url, "/fs/bank.txt") for _ in range(2))
    assert first == second
    answer = call(first, "GET", "/" + first.split("/", 3)[3])
    assert (answer.body, answer.headers["cache-control"]) == (DATA, "private")


JOIN: dict[str, Any] = {
    "protocol": PROTOCOL_VERSION, "port": 9, "url": "http://127.0.0.1:9/", "public_url": "", "capacity": 1 << 40,
    "used": 0, "free": 1 << 40, "blocks": 0,
}  # fmt: skip
FOR_NODES = [
    one
    for one in INTERNAL_ENDPOINTS
    if one.who is Who.NODE
    and not one.path.startswith((routes.CLUSTER_EXPORT, routes.CLUSTER_GATEWAY, routes.CLUSTER_AGENT))
]
"""Exporters have keys of their own: test_export_access.py."""


def body_for(endpoint: Endpoint, node: str) -> bytes | None:
    if endpoint.method == "GET":
        return None
    if endpoint.path == routes.CLUSTER_LAYOUTS:
        return b'{"files": [{"path": "/bank.txt"}]}'
    fields = {"node_id": node, "cluster_id": "", "after": 0, "last": True, **JOIN}
    return msgspec.json.encode(fields | ({"blocks": []} if endpoint.path == routes.CLUSTER_REPORT else {}))


@pytest.mark.parametrize("endpoint", FOR_NODES, ids=lambda endpoint: endpoint.path)
def test_the_namenode_hears_no_datanode_without_its_key(cluster: Cluster, known: Known, endpoint: Endpoint) -> None:
    before = call(cluster.url, "GET", "/cluster").json()["nodes"]
    node = before[0]["id"]
    path, body = address(endpoint, known), body_for(endpoint, node)
    impostor = Stranger(cluster.url, node, b"k" * 32, "a" * 16)
    assert impostor.enrol().error == "EUNPROVEN", "it has a key"
    other = Stranger(cluster.url, urandom(16).hex())
    assert other.enrol().status == 200
    answers = [
        call(cluster.url, endpoint.method, path, body),
        call(cluster.url, endpoint.method, path, body, X_DFS_Signature="?"),
        call(cluster.url, endpoint.method, path, body, X_DFS_Signature="x" * 200),
        impostor.ask(endpoint.method, path, body),
        Stranger(cluster.url, node, other.key, other.salt).ask(endpoint.method, path, body),
        call(cluster.url, endpoint.method, path, body, X_DFS_Signature=other.signature("PUT", path, body or b"")),
        call(cluster.url, endpoint.method, path, body, X_DFS_Signature=other.signature(endpoint.method, path, b"?")),
    ]
    if body is not None and endpoint.path != routes.CLUSTER_LAYOUTS:
        answers.append(other.ask(endpoint.method, path, body))  # for somebody else
    assert [(answer.status, answer.error) for answer in answers] == [(403, "EUNPROVEN")] * len(answers)
    own = body_for(endpoint, other.node)
    signature = other.signature(endpoint.method, path, own or b"")
    first, again = (call(cluster.url, endpoint.method, path, own, X_DFS_Signature=signature) for _ in range(2))
    assert first.status != 403, "it is a datanode, if a new one"
    assert (again.status, again.error) == (403, "EUNPROVEN"), "it was heard before"
    call(cluster.url, "POST", f"/cluster/forget?node={other.node}")
    after = call(cluster.url, "GET", "/cluster").json()["nodes"]
    assert {one["id"]: one["url"] for one in before} == {one["id"]: one["url"] for one in after}


def test_a_newcomer_has_no_say_about_the_metadata(make_cluster: MakeCluster) -> None:
    """One message of this kind had the namenode throw its metadata away, and take his."""
    cluster = make_cluster(2)
    call(cluster.url, "PUT", "/fs/precious", DATA)
    status = call(cluster.url, "GET", "/cluster").json()
    newcomer = Stranger(cluster.url, "f" * 32)
    assert newcomer.enrol().status == 200
    ours = PROTOCOL_VERSION
    for epoch, protocol in ((900_000, ours), (0, ours), (900_000, ours), (0, 1 << 20)):  # also once it has joined
        fields = {"node_id": newcomer.node, "cluster_id": status["cluster_id"], **JOIN}
        fields |= {"epoch": epoch, "protocol": protocol}
        newcomer.ask("POST", routes.CLUSTER_JOIN, msgspec.json.encode(fields))
        now = call(cluster.url, "GET", "/cluster").json()
        assert (now["metadata"]["state"], now["metadata"]["restored_until"]) == ("open", None)
        assert now["uptime_s"] >= status["uptime_s"]
    assert read_file(cluster.url, "/fs/precious").body == DATA


def test_with_a_secret_nobody_joins_without_it(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """Nor gets anything from datanodes; who has it joins, also with a volume that is new."""
    secret = tmp_path / "secret"
    secret.write_text("correct horse battery staple\n")
    cluster = make_cluster(0, DFS_SECRET_FILE=str(secret))
    with_it, without = Cluster(cluster.folder, 2).datanodes
    for server in (with_it, without):
        server.env["DFS_NAMENODE_URL"] = cluster.url
    with_it.env["DFS_SECRET_FILE"] = str(secret)
    cluster.datanodes = [with_it, without]
    with_it.start()
    without.start()
    cluster.wait_alive(1)
    wait_until(lambda: "DFS_SECRET_FILE" in without.log.read_text(), "it is told what it lacks")
    stranger = Stranger(cluster.url, "f" * 32)
    assert stranger.enrol().error == "EUNPROVEN"
    assert not (cluster.folder / "namenode" / "cluster.key").exists()
    call(cluster.url, "PUT", "/fs/f", DATA)
    assert read_file(cluster.url, "/fs/f").body == DATA
    with_it.stop()
    with_it.start()
    cluster.wait_alive(1)
    assert read_file(cluster.url, "/fs/f").body == DATA
    assert len(call(cluster.url, "GET", "/cluster").json()["nodes"]) == 1
