"""Whatever numbers, names and lists a peer puts into a message: it is done or refused with a reason, what is refused
has no effect, and the namenode goes on."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec import inspect

from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import messages
from dfslib.wire import session as wire
from dfslib.wire.volumes import KeepAlive
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.stranger import Stranger

EDGES = [0, 1, 2, 3, 255, 4096, 1 << 26, 1 << 31, 1 << 32, 1 << 60, (1 << 63) - 1, 1 << 63, (1 << 64) - 1]
INTEGERS = st.sampled_from([*EDGES, -1, -2, -(1 << 63)])
BYTES = st.sampled_from([b"", b"a", b"b", b".", b"..", b"a/b", b"\0", b"user.a", b"x" * 255, b"x" * 256, b"y" * 5000])
UNANSWERED = (wire.Goodbye, wire.Transferred, KeepAlive)
"""These get no answer."""


def of(kind: inspect.Type) -> st.SearchStrategy[Any]:
    """Values of a type of msgspec's, those at the edges more often than not."""
    match kind:
        case inspect.BoolType():
            return st.booleans()
        case inspect.IntType():
            return INTEGERS
        case inspect.BytesType():
            return BYTES
        case inspect.StrType():
            return st.sampled_from(["", "a", "f" * 32, "x:1"])
        case inspect.DateType():
            return st.dates()
        case inspect.NoneType():
            return st.none()
        case inspect.EnumType():
            return st.sampled_from(list(kind.cls))
        case inspect.UnionType():
            return st.one_of([of(one) for one in kind.types])
        case inspect.ListType():
            return st.lists(of(kind.item_type), max_size=3)
        case inspect.FrozenSetType():
            return st.frozensets(of(kind.item_type), max_size=3)
        case inspect.DictType():
            return st.dictionaries(of(kind.key_type), of(kind.value_type), max_size=3)
        case inspect.VarTupleType():
            return st.lists(of(kind.item_type), max_size=3).map(tuple)
        case inspect.TupleType():
            return st.tuples(*(of(one) for one in kind.item_types))
        case inspect.StructType() | inspect.NamedTupleType():
            return st.builds(kind.cls, *(of(field.type) for field in kind.fields))
    raise AssertionError(f"no values of {kind}")


OPERATIONS = st.one_of(
    [of(one) for one in inspect.multi_type_info(list(wire.Operation.__args__)) if one.cls not in UNANSWERED]  # type: ignore[attr-defined]
)


class Peer:
    """A session on which one frame after the other is answered; one that is refused as a whole ends it."""

    def __init__(self, url: str) -> None:
        self._runner = asyncio.Runner()
        self._url = url
        self._client: Client | None = None
        self._seq = 0

    def ask(self, operation: Any) -> wire.Answer | wire.Failure:
        return self._runner.run(self._ask(operation))

    async def _ask(self, operation: Any) -> wire.Answer | wire.Failure:
        if self._client is None:
            self._client = Client(self._url)
            await self._client.connect()
        self._seq += 1
        await self._client.socket.send_bytes(wire.encode(wire.Request(self._seq, operation, self._seq)))
        while True:
            answer = wire.decode_from_namenode(await self._client.frame())
            if isinstance(answer, wire.Answer | wire.Failure):
                break
        if answer.seq == -1:
            await self._client.http.close()
            self._client = None
        return answer

    def close(self) -> None:
        if self._client is not None:
            self._runner.run(self._client.http.close())
        self._runner.close()


def uptime_s(cluster: Cluster) -> float:
    """It falls where the namenode was started anew."""
    return float(call(cluster.url, "GET", "/cluster").json()["uptime_s"])


def test_any_frame_of_a_session_is_done_or_refused(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/a", b"a")
    call(cluster.url, "PUT", "/fs/b", b"b")
    peer = Peer(cluster.url)
    began_s = uptime_s(cluster)

    @settings(max_examples=600, deadline=None, suppress_health_check=list(HealthCheck))
    @given(OPERATIONS)
    def every(operation: Any) -> None:
        if isinstance(operation, wire.SetLock):
            operation = msgspec.structs.replace(operation, wait=False)
        before, names = (call(cluster.url, "GET", path).json() for path in ("/cluster/df", "/fs/"))
        answer = peer.ask(operation)
        if isinstance(operation, wire.Acquire):  # who keeps a directory that others ask for is cut off
            peer.ask(wire.Release(wire.Level.READ, [wire.ALL_OF_THEM]))
        if isinstance(answer, wire.Failure):
            assert "namenode's log" not in answer.message and "damaged" not in answer.message, (operation, answer)
            after = call(cluster.url, "GET", "/cluster/df").json()
            assert call(cluster.url, "GET", "/fs/").json() == names
            # A file without a name, which an earlier session had open, may go at any time.
            assert all(after[name] <= before[name] for name in ("bytes", "files"))

    try:
        every()
    finally:
        peer.close()
    assert uptime_s(cluster) > began_s
    assert call(cluster.url, "GET", "/cluster/fsck").json()["healthy"]


JOIN: dict[str, Any] = {
    "node_id": "e" * 32, "cluster_id": "", "protocol": PROTOCOL_VERSION, "port": 8181, "url": "http://127.0.0.1:9/",
    "public_url": "", "capacity": 1, "used": 0, "free": 1, "blocks": 0,
}  # fmt: skip
BAD_URLS = [
    "http://[", "http://", "ftp://a/", "http://a:0/", "http://a:70000/", "http://a:b/", "http://u:p@a/", "http://a/?q",
    "http://a/#f", "http://a/\r\nSet-Cookie: a=b", "http://a b/", "//a/", "http://a\0/", "http://[::zz]/", "http://-a/",
    "http://" + "a" * 3000, "http://[127.0.0.1]/",
]  # fmt: skip


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(("node_id", value) for value in ("", "x" * 2000, "F" * 32, "f" * 31, "f" * 32 + "\n", 5)),
        *((name, value) for name in ("url", "public_url") for value in BAD_URLS),
        *((name, value) for name in ("capacity", "used", "free", "blocks") for value in (-1, 1 << 64, 1e30, "1")),
        *(("port", value) for value in (0, -1, 65536)),
        ("starts", 1 << 64),
    ],
)
def test_a_datanode_that_cannot_be_right_is_refused_by_the_field(cluster: Cluster, field: str, value: Any) -> None:
    before = call(cluster.url, "GET", "/cluster").json()["nodes"]
    stranger = Stranger(cluster.url, JOIN["node_id"])
    assert stranger.enrol().status == 200
    answer = stranger.ask("POST", "/cluster/join", msgspec.json.encode(JOIN | {field: value}))
    assert (answer.status, answer.error) == (400, "EINVAL")
    assert f"`{field}`" in answer.json()["message"] or f"`$.{field}`" in answer.json()["message"]
    assert [node["id"] for node in call(cluster.url, "GET", "/cluster").json()["nodes"]] == [
        one["id"] for one in before
    ]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("report", {"after": 0, "blocks": [1 << 64], "last": True}),
        ("report", {"after": -1, "blocks": [], "last": True}),
        ("report", {"after": 0, "blocks": list(range(1, messages.PAGE_MAX + 2)), "last": True}),
        *(
            ("heartbeat", {"capacity": 1, "used": 0, "free": 1, "blocks": 0, name: [block]})
            for name in ("copied", "failed", "bad")
            for block in (-1, 1 << 64)
        ),
    ],
)
def test_no_number_that_is_no_block_comes_near_the_metadata(cluster: Cluster, path: str, body: dict[str, Any]) -> None:
    stranger = Stranger(cluster.url, "e" * 32)
    assert stranger.enrol().status == 200
    answer = stranger.ask("POST", f"/cluster/{path}", msgspec.json.encode({"node_id": "e" * 32} | body))
    assert (answer.status, answer.error) == (400, "EINVAL")
    assert messages.decode_error(answer.body, 400).message.startswith("the message is not a ")
