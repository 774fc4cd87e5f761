"""Listings of a bucket, page by page, against a sorted list of its keys."""

from __future__ import annotations

from contextlib import suppress
from types import SimpleNamespace
from typing import Any
from urllib.parse import unquote, unquote_to_bytes, urlencode
from xml.etree.ElementTree import Element

import pytest
from aiohttp.test_utils import make_mocked_request
from defusedxml.ElementTree import fromstring
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dfslib.errors import Exists, NotADirectory, NotFound
from dfslib.gateway.s3.listing import list_objects, list_versions
from dfslib.gateway.s3.request import Request
from dfslib.namenode.api.s3 import calls, listing, version_listing
from dfslib.namenode.operations.by_path.changes import Put
from dfslib.namenode.operations.by_path.literal import object_or_new, place_of
from dfslib.namenode.operations.principal import ANYBODY
from dfslib.tree.create import make_root
from dfslib.tree.descriptions import EMPTY_ETAG, OBJECT, describe, encode_description
from dfslib.tree.keys import xattr
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.transactions.write_buffer import WriteBuffer
from dfslib.wire import objects as wire
from dfslib.wire.objects import Description, ListKeys, Name
from tests.interleaving import memory_engine

LETTERS = [b"a", b"b", b"-", b"0", b"!", b"\xff"]
"""Bytes on both sides of the slash, and the last one."""
SEGMENTS = st.lists(st.sampled_from(LETTERS), min_size=1, max_size=2).map(b"".join)
KEYS = st.builds(
    bytes.__add__, st.lists(SEGMENTS, min_size=1, max_size=3).map(b"/".join), st.sampled_from([b"", b"", b"/"])
)
TEXTS = st.lists(st.sampled_from([*LETTERS, b"/", b"/"]), max_size=3).map(b"".join)
VERSIONS = {
    "v1": (list_objects, {}, "marker", "marker", "NextMarker"),
    "v2": (list_objects, {"list-type": "2"}, "start-after", "continuation-token", "NextContinuationToken"),
    "versions": (list_versions, {"versions": ""}, "key-marker", "key-marker", "NextKeyMarker"),
}
HTTP = make_mocked_request("GET", "/")


def bucket_with(keys: list[bytes], deleted: list[bytes]) -> tuple[Txn, list[bytes]]:
    """Put the keys that do not conflict, delete some, and return the store and the keys that are left."""
    txn, stored = memory_engine().read(WriteBuffer), set()
    make_root(txn, 0)
    calls.operation_of(wire.CreateBucket(Name("bucket")), ANYBODY).run(txn, 0)
    for key in keys:
        name, description = Name("bucket", key), Description(EMPTY_ETAG)
        try:
            if key.endswith(b"/"):
                calls.operation_of(wire.Put(name, wire.Inline(b""), description), ANYBODY).run(txn, 0)
            else:
                Put(place_of(name, object_or_new), parents=True, description=description).run(txn, 0)
            stored.add(key)
        except (Exists, NotADirectory):
            assert any(key.startswith(other + b"/") or other.startswith(key + b"/") for other in stored)
    for key in deleted:
        with suppress(NotFound):
            calls.operation_of(wire.Delete(Name("bucket", key)), ANYBODY).run(txn, 0)
    return txn, sorted(stored.difference(deleted))


def page_of(txn: Txn, operation: Any, query: dict[str, Any]) -> Element:
    async def call(_: object, asked: ListKeys, __: object) -> object:
        return calls.query_of(asked, ANYBODY).read(txn)

    request = Request(HTTP.clone(rel_url=f"/bucket?{urlencode(query)}"), [], 1.0)
    with pytest.raises(StopIteration) as done:  # it never has to wait
        operation(SimpleNamespace(namenode=SimpleNamespace(call=call)), request).send(None)
    return fromstring(done.value.value.body)


def keys_in(page: Element) -> list[bytes]:
    found = [*page.iterfind("*/{*}Key"), *page.iterfind("*/{*}Prefix")]
    return sorted(unquote_to_bytes(one.text or "") for one in found)


@settings(max_examples=200)
@given(
    st.lists(KEYS, max_size=25),
    st.integers(0, 6),
    st.just(b"") | TEXTS,
    st.sampled_from([b"", b"/"]) | TEXTS,
    st.just(b"") | TEXTS | KEYS,
    st.integers(1, 8),
    st.sampled_from([1, 3, 256]),
    st.sampled_from(list(VERSIONS)),
)
@example([b"a/x", b"a-", b"a-b/c", b"a0"], 0, b"", b"", b"", 1, 256, "v1")
@example([b"\xff", b"\xff\xff/a", b"a"], 0, b"", b"\xff", b"", 5, 256, "v2")
def test_pages_add_up_to_the_sorted_keys(
    keys: list[bytes], deletes: int, prefix: bytes, delimiter: bytes, after: bytes, size: int, step: int, version: str
) -> None:
    txn, stored = bucket_with(keys, keys[:deletes])
    expected = set()
    for key in stored:
        if key.startswith(prefix):
            head, cut, _ = key[len(prefix) :].partition(delimiter) if delimiter else (key[len(prefix) :], b"", b"")
            expected.add(prefix + head + cut)
    operation, query, first, resume, following = VERSIONS[version]
    query = query | {"prefix": prefix, "delimiter": delimiter, "max-keys": size, "encoding-type": "url", first: after}
    found: list[bytes] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(listing, "EXAMINED_MAX", step)
        patch.setattr(version_listing, "EXAMINED_MAX", step)
        for _ in range(len(keys) + 1):
            page = page_of(txn, operation, query)
            assert len(keys_in(page)) <= size
            found += keys_in(page)
            if page.findtext("{*}IsTruncated") == "false":
                break
            query[resume] = unquote(page.findtext(f"{{*}}{following}", ""))  # as text, like the SDKs
    assert found == sorted(key for key in expected if key > after)


def test_a_page_may_end_with_a_name_that_is_not_text() -> None:
    txn, _ = bucket_with([b"b\x80", b"b\xc0", "bé".encode(), b"c"], [])
    first = page_of(txn, list_objects, {"max-keys": 2})
    rest = page_of(txn, list_objects, {"marker": first.findtext("{*}NextMarker")})
    assert sorted(key.decode() for key in keys_in(first) + keys_in(rest)) == ["bé", "b\ufffd", "b\ufffd", "c"]


def test_a_copied_description_gives_no_etag_to_other_content_with_the_same_inode_number() -> None:
    txn, _ = bucket_with([b"key"], [])
    attr = place_of(Name("bucket", b"key"), object_or_new).attr(txn)
    for btime_ns, is_trusted in ((attr.btime_ns, True), (attr.btime_ns + 1, False)):
        value = encode_description(replace(attr, btime_ns=btime_ns), Description("a" * 32))
        txn.put(xattr(attr.ino, OBJECT), value)
        assert (describe(txn, attr).etag == "a" * 32) == is_trusted
