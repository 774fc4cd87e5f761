"""Conditions, ranges and what HEAD tells (RFC 9110, 13 to 15), by the namenode, the redirect and the datanode."""

from __future__ import annotations

import email
import email.policy
from collections.abc import Iterator
from email.message import EmailMessage

import pytest
import requests
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.cluster.harness.plain_http import Answer, address_of, call, read_file
from tests.cluster.harness.real_cluster import Cluster

OLD = "Wed, 01 Jan 2020 00:00:00 GMT"
FUTURE = "Fri, 01 Jan 2100 00:00:00 GMT"
OTHER = '"other"'


@pytest.fixture
def etag(cluster: Cluster) -> Iterator[str]:
    """Of the file /guarded, which is there after the test as before."""
    made = call(cluster.url, "PUT", "/fs/guarded", b"precious")
    call(cluster.url, "POST", "/fs/guards?op=mkdir&parents=true")
    yield made.headers["etag"]
    assert read_file(cluster.url, "/fs/guarded").body == b"precious"
    assert call(cluster.url, "HEAD", "/fs/guarded").headers["etag"] == made.headers["etag"]
    assert call(cluster.url, "GET", "/fs/guards").json()["entries"] == []


CHANGES = [
    ("PUT", "", b"other"),
    ("DELETE", "", None),
    ("POST", "?op=rename&to=/guards/x", None),
    ("POST", "?op=copy&to=/guards/x", None),
    ("POST", "?op=link&to=/guards/x", None),
    ("POST", "?op=truncate&size=1", None),
    ("POST", "?op=append", b"more"),
    ("POST", "?op=setattr&mode=600", None),
    ("POST", "?op=setxattr&name=user.x", b"1"),
    ("POST", "?op=touch", None),
]


@pytest.mark.parametrize("header", ["If_Match", "If_None_Match", "If_Unmodified_Since"])
@pytest.mark.parametrize(("method", "query", "body"), CHANGES, ids=lambda value: str(value)[:14])
def test_a_change_is_done_only_where_its_condition_holds(
    cluster: Cluster, etag: str, method: str, query: str, body: bytes | None, header: str
) -> None:
    before = call(cluster.url, "HEAD", "/fs/guarded").headers
    value = {"If_Match": OTHER, "If_None_Match": "*", "If_Unmodified_Since": OLD}[header]
    answer = call(cluster.url, method, f"/fs/guarded{query}", body, **{header: value})
    assert (answer.status, answer.error) == (412, "ECONDITION")
    after = call(cluster.url, "HEAD", "/fs/guarded").headers
    assert {name: value for name, value in before.items() if name != "date"} == {
        name: value for name, value in after.items() if name != "date"
    }


@pytest.mark.parametrize(("method", "query", "body"), CHANGES, ids=lambda value: str(value)[:14])
def test_a_change_whose_condition_holds_is_done(cluster: Cluster, method: str, query: str, body: bytes | None) -> None:
    made = call(cluster.url, "PUT", "/fs/allowed", b"12345")
    call(cluster.url, "DELETE", "/fs/allowed-2")
    query = query.replace("/guards/x", "/allowed-2")
    headers = {"If_Match": made.headers["etag"], "If_Unmodified_Since": OLD, "If_None_Match": OTHER}
    assert call(cluster.url, method, f"/fs/allowed{query}", body, **headers).status in (200, 201, 204)


def test_what_cannot_be_done_is_told_before_conditions(cluster: Cluster) -> None:
    """13.2.1"""
    assert call(cluster.url, "DELETE", "/fs/nothing-here", If_Match=OTHER).status == 404
    assert call(cluster.url, "POST", "/fs/nothing-here?op=append", b"x", If_Match=OTHER).status == 404
    call(cluster.url, "POST", "/fs/directory?op=mkdir&parents=true")
    assert call(cluster.url, "POST", "/fs/directory?op=mkdir", If_None_Match="*").error == "EEXIST"
    assert call(cluster.url, "DELETE", "/fs/directory", If_Unmodified_Since=OLD).status == 412
    assert call(cluster.url, "DELETE", "/fs/directory", If_Match="*").status == 204


def follow(cluster: Cluster, method: str, path: str, **headers: str) -> requests.Response:
    names = {name.replace("_", "-"): value for name, value in headers.items()}
    return requests.request(method, cluster.url + path, headers=names, allow_redirects=True, timeout=60)


def test_reading(cluster: Cluster, etag: str) -> None:
    changed = call(cluster.url, "HEAD", "/fs/guarded").headers["last-modified"]
    for method in ("GET", "HEAD"):
        for headers, status in (
            ({"If_Match": etag}, 200),
            ({"If_Match": OTHER}, 412),
            ({"If_Unmodified_Since": OLD}, 412),
            ({"If_Unmodified_Since": changed}, 200),
            ({"If_None_Match": etag}, 304),
            ({"If_None_Match": f"W/{etag}, {OTHER}"}, 304),
            ({"If_None_Match": OTHER, "If_Modified_Since": FUTURE}, 200),
            ({"If_Modified_Since": changed}, 304),
            ({"If_Modified_Since": OLD}, 200),
        ):
            answer = follow(cluster, method, "fs/guarded", **headers)
            assert answer.status_code == status, (method, headers)
            assert answer.headers.get("ETag") == (etag if status != 412 else None), (method, headers)


def test_a_file_that_changes_after_the_redirect_is_checked_again(cluster: Cluster) -> None:
    first = call(cluster.url, "PUT", "/fs/raced", b"AAAAAAAAAA").headers["etag"]
    location = address_of(cluster.url, "/fs/raced", If_Match=first)
    second = call(cluster.url, "POST", "/fs/raced?op=append", b"BBBBBBBBBB").headers["etag"]
    answer = requests.get(location, headers={"If-Match": first, "Range": "bytes=5-9"}, timeout=60)
    assert answer.status_code == 412
    assert call(cluster.url, "GET", "/fs/raced", If_Match=first).status == 412
    location = address_of(cluster.url, "/fs/raced", If_Match=second)
    call(cluster.url, "PUT", "/fs/raced", b"C" * 20)  # a new inode, which that URL never gives
    answer = requests.get(location, headers={"If-Match": second, "Range": "bytes=8-11"}, timeout=60)
    assert (answer.status_code, answer.content) == (206, b"AABB")


def test_a_time_that_was_set_counts_after_the_redirect(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/aged", b"x")
    assert read_file(cluster.url, "/fs/aged").status == 200  # the datanode knows the file from here on
    call(cluster.url, "POST", "/fs/aged?op=setattr&mtime=1")
    assert follow(cluster, "GET", "fs/aged", If_Unmodified_Since=OLD).status_code == 200


@pytest.mark.parametrize("name", ["a.txt", "b.json", "c.html", "d", "e.tar.gz"])
def test_head_tells_what_get_gives(cluster: Cluster, name: str) -> None:
    call(cluster.url, "PUT", f"/fs/head-{name}", b"0123456789")
    head, got = call(cluster.url, "HEAD", f"/fs/head-{name}"), read_file(cluster.url, f"/fs/head-{name}")
    for header in ("content-type", "content-length", "accept-ranges", "etag", "last-modified"):
        assert head.headers[header] == got.headers[header], header


def test_head_of_what_is_answered_with_json(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/heads/file?parents=true", b"x")
    call(cluster.url, "POST", "/fs/heads/link?op=symlink&to=file")
    for path in ("", "/", "?limit=1", "?after=a", "/file?op=xattrs", "/link?follow=false"):
        head, got = call(cluster.url, "HEAD", f"/fs/heads{path}"), call(cluster.url, "GET", f"/fs/heads{path}")
        assert (head.status, head.headers["content-type"]) == (got.status, got.headers["content-type"]), path
        assert head.headers.get("content-length", str(len(got.body))) == str(len(got.body)), path
        assert got.body.endswith(b"}\n"), path


def test_a_redirect_says_where_to_in_its_body(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/told", bytes(100_000))
    answer = call(cluster.url, "GET", "/fs/told")
    assert (answer.status, answer.json()["location"]) == (307, answer.headers["location"])
    assert answer.body.endswith(b"\n")


def test_times_survive_a_reader_whose_numbers_are_doubles(cluster: Cluster) -> None:
    for mtime, text in (("1700000000.123456789", "1700000000.123456789"), ("-0.5", "-0.500000000")):
        body = call(cluster.url, "PUT", f"/fs/times?mtime={mtime}", b"x").json()
        assert body["mtime"] == text
        again = call(cluster.url, "POST", f"/fs/times?op=setattr&mtime={body['mtime']}").json()
        assert again["mtime_ns"] == body["mtime_ns"]


def parts_of(answer: Answer) -> list[EmailMessage]:
    head = f"Content-Type: {answer.headers['content-type']}\r\n".encode()
    message = email.message_from_bytes(head + answer.body, policy=email.policy.HTTP)
    assert isinstance(message, EmailMessage)
    return [part for part in message.iter_parts() if isinstance(part, EmailMessage)]


@pytest.mark.parametrize("size", [1000, 9_000_000])
def test_several_ranges(cluster: Cluster, size: int) -> None:
    """14.6"""
    data = (bytes(range(32, 127)) * (size // 95 + 1))[:size]
    call(cluster.url, "PUT", "/fs/parts.txt", data)
    third = size // 3
    answer = read_file(cluster.url, "/fs/parts.txt", Range=f"bytes=0-{third}, {third * 2}-{third * 2 + 9}, -5")
    assert answer.status == 206
    assert answer.headers["content-length"] == str(len(answer.body))
    slices = [(0, third + 1), (third * 2, third * 2 + 10), (size - 5, size)]
    for part, (start, end) in zip(parts_of(answer), slices, strict=True):
        assert part["Content-Range"] == f"bytes {start}-{end - 1}/{size}"
        assert (part.get_content_type(), part.get_content_charset()) == ("text/plain", "utf-8")
        assert f"\r\n\r\n{data[start:end].decode()}\r\n--".encode() in answer.body
    joined = read_file(cluster.url, "/fs/parts.txt", Range="bytes=0-9,5-19,20-29")
    assert (joined.status, joined.body) == (206, data[:30])


NUMBER = st.integers(0, 10**30).map(str) | st.just("")
HEADERS = st.fixed_dictionaries(
    {},
    optional={
        "Range": st.lists(st.tuples(NUMBER, NUMBER).map("-".join), max_size=5).map(",".join).map("bytes={}".format),
        "If_Range": st.sampled_from([OTHER, OLD, FUTURE, "?"]),
        "If_Match": st.sampled_from(["*", OTHER, "", ","]),
        "If_None_Match": st.sampled_from(["*", OTHER, "W/", '"']),
        "If_Modified_Since": st.sampled_from([OLD, FUTURE, "Thu, 99 Foo 0000", "0"]),
        "If_Unmodified_Since": st.sampled_from([OLD, FUTURE, "-1", "Sun, 06 Nov 1994 08:49:37 +9999"]),
    },
)


@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(headers=HEADERS, method=st.sampled_from(["GET", "HEAD"]))
def test_any_headers_get_an_answer(cluster: Cluster, etag: str, headers: dict[str, str], method: str) -> None:
    there = call(cluster.url, method, "/fs/guarded", None, **headers)
    assert there.status in (200, 206, 304, 307, 412, 416)
    if there.status == 307:
        path = there.headers["location"].split("/", 3)[3]
        host = there.headers["location"].removesuffix(path)
        answer = call(host, method, f"/{path}", None, **headers)
        assert answer.status in (200, 206, 416)
