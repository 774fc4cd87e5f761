"""Clients' tokens: from the first one on nobody does anything without, and each reaches as far as it says."""

from __future__ import annotations

import io
import re
import tarfile
import time
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import msgspec
import pytest

from dfslib.security.keys import ROOT_FILE, root_of
from dfslib.security.tokens import operator_token
from dfslib.wire import routes
from dfslib.wire.api import ENDPOINTS, INTERNAL_ENDPOINTS, Endpoint, Who
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until

OPEN = {Who.OPEN, Who.NODE, Who.PASS, Who.LINK}
OTHERS = b"what the other one has"


class Tenants(NamedTuple):
    """A cluster with a directory for each of two, and their tokens."""

    cluster: Cluster
    admin: str
    a: str
    a_reads: str
    all_reads: str

    def ask(self, token: str, method: str, path: str, body: bytes | None = None, **headers: str) -> Answer:
        return call(self.cluster.url, method, path, body, Authorization=f"Bearer {token}", **headers)

    def read(self, token: str, path: str, method: str = "GET", body: bytes | None = None) -> Answer:
        """With the redirect to a datanode, if there is one."""
        answer = self.ask(token, method, path, body)
        if answer.status != 307:
            return answer
        parts = urlsplit(answer.headers["location"])
        return call(f"http://{parts.netloc}", method, f"{parts.path}?{parts.query}", body)


def make_token(cluster: Cluster, query: str = "", **headers: str) -> str:
    answer = call(cluster.url, "POST", f"{routes.TOKENS}?{query}", None, **headers)
    assert answer.status == 201, answer
    return str(answer.json()["token"])


def status(cluster: Cluster) -> int:
    """What somebody without a token is answered; 0 where nobody answers."""
    with suppress(ConnectionError):
        return call(cluster.url, "GET", "/fs/").status
    return 0


def prepare(cluster: Cluster) -> Tenants:
    for path in ("/fs/a/own", "/fs/b/secret", "/fs/a/sub/file"):
        assert call(cluster.url, "PUT", f"{path}?parents=true", OTHERS if "/b/" in path else b"mine").status == 201
    for name, to in (("absolute", "/b"), ("relative", "../b"), ("file", "../b/secret"), ("dangling", "/b/new")):
        assert call(cluster.url, "POST", f"/fs/a/to-{name}?op=symlink&to={to}").status == 201
    admin = make_token(cluster, "rights=admin")
    bearer = {"Authorization": f"Bearer {admin}"}
    return Tenants(
        cluster,
        admin,
        make_token(cluster, "path=/a", **bearer),
        make_token(cluster, "path=/a&rights=ro", **bearer),
        make_token(cluster, "rights=ro", **bearer),
    )


@pytest.fixture(scope="module")
def tenants(cluster: Cluster) -> Tenants:
    return prepare(cluster)


def everything(tenants: Tenants) -> Any:
    """All entries with their attributes."""
    found = {}
    waiting = ["/"]
    while waiting:
        directory = waiting.pop()
        for entry in tenants.ask(tenants.admin, "GET", f"/fs{directory}").json()["entries"]:
            path = f"{directory}{entry['name']}"
            found[path] = entry
            if entry["type"] == "directory":
                waiting.append(f"{path}/")
    return found


def test_the_first_one_is_made_on_the_namenodes_host(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    assert call(cluster.url, "PUT", "/fs/f", b"everybody's").status == 201
    assert call(cluster.url, "GET", "/cluster", Authorization="Basic eDp5").json()["auth"] == "open"
    refused = call(cluster.url, "POST", routes.TOKENS, None, X_Forwarded_For="192.0.2.1")
    assert (refused.status, refused.error) == (401, "ENOTOKEN")
    first = make_token(cluster, "path=/new/one&rights=ro&name=someone")
    assert call(cluster.url, "GET", "/cluster").error == "ENOTOKEN"
    assert call(cluster.url, "GET", "/fs/new/one/", Authorization=f"Bearer {first}").json()["entries"] == []
    admin = make_token(cluster, "rights=admin")  # nobody could until now
    assert call(cluster.url, "POST", routes.TOKENS).status == 401
    assert call(cluster.url, "GET", "/cluster", Authorization=f"Bearer {admin}").json()["auth"] == "required"
    cluster.namenode.stop()
    cluster.namenode.start()
    wait_until(lambda: status(cluster) == 401, "it asks for tokens again")
    root = root_of((cluster.folder / "namenode" / ROOT_FILE).read_bytes().strip())
    of_key = make_token(cluster, "rights=admin", Authorization=f"Bearer {operator_token(root, time.time())}")
    listed = call(cluster.url, "GET", routes.TOKENS, Authorization=f"Bearer {of_key}").json()["tokens"]
    assert [(one["path"], one["rights"], one["name"]) for one in listed if one["rights"] == "ro"] == [
        ("/new/one", "ro", "someone")
    ]
    assert len(listed) == 3


@pytest.mark.parametrize(
    "endpoint", [*ENDPOINTS, *INTERNAL_ENDPOINTS], ids=lambda one: f"{one.method} {one.path} {one.op}"
)
def test_without_a_token_nobody_does_anything(tenants: Tenants, endpoint: Endpoint) -> None:
    before = everything(tenants)
    path = endpoint.path.format(volume="v", path="a/own", link=tenants.a, ino=2, block="0" * 16)
    query = f"?op={endpoint.op}&to=/a/other&name=user.a&size=1&mode=600" if endpoint.op else ""
    body = None if endpoint.method == "GET" else b""
    known, _, _ = tenants.a.rpartition("_")
    wrong = f"Bearer {known}_{'A' * 43}"
    for shown in ({}, {"Authorization": wrong}, {"Cookie": "dfs_token=x"}, {"Authorization": "x"}):
        answer = call(tenants.cluster.url, endpoint.method, path + query, body, **shown)
        logs_in = (endpoint.method, endpoint.path) == ("POST", routes.LOGIN)
        assert (answer.status == 401) == (endpoint.who not in OPEN or logs_in), answer
        if answer.status == 401:
            assert answer.error == "ENOTOKEN"
            assert "Bearer" in answer.headers["www-authenticate"]
    assert everything(tenants) == before


@pytest.mark.parametrize(
    "path",
    [
        "/b/secret", "/b/", "/b", "/b/none", "/none", "/a/../b/secret", "/a/sub/../../b/secret",
        "/a/to-absolute/secret", "/a/to-absolute/", "/a/to-relative/secret", "/a/to-relative/none",
        "/a/to-file", "/a/to-dangling", "/a/none/../../b/new",
    ],
)  # fmt: skip
def test_a_token_does_not_lead_out_of_its_directory(tenants: Tenants, path: str) -> None:
    """Nor does it tell what is there: what is not, is refused alike."""
    before = everything(tenants)
    own = "/fs/a/own"
    requests = [
        ("GET", f"/fs{path}", None),
        ("HEAD", f"/fs{path}", None),
        ("GET", f"/browse{path}", None),
        ("GET", f"/fs{path}?archive=tar", None),
        ("GET", f"/fs{path}?op=xattrs", None),
        ("PUT", f"/fs{path}", b"mine now"),
        ("PUT", f"/fs{path}/below?parents=true", b"mine now"),
        ("POST", f"/fs{path}?op=append", b"more"),
        ("POST", f"/fs{path}?op=setxattr&name=user.a", b"1"),
        ("POST", f"/fs{path}?op=truncate&size=1", None),
        ("POST", f"/fs{path}?op=setattr&mode=777", None),
        ("POST", f"/fs{path}?op=touch", None),
        ("POST", f"/fs{path}/below?op=mkdir&parents=true", None),
        ("POST", f"{own}?op=copy&to={path}", None),
        ("POST", f"/fs{path}?op=copy&to=/a/stolen", None),
    ]
    if not path.startswith("/a/to-") or path.rstrip("/").count("/") > 2:  # a link itself is within
        requests += [
            ("DELETE", f"/fs{path}?recursive=true", None),
            ("POST", f"/fs{path}?op=rename&to=/a/stolen", None),
            ("POST", f"{own}?op=rename&to={path}", None),
            ("POST", f"/fs{path}?op=link&to=/a/stolen", None),
            ("POST", f"{own}?op=link&to={path}", None),
            ("POST", f"/fs{path}?op=symlink&to=x", None),
            ("POST", f"/fs{path}?op=mkdir", None),
        ]
    for method, address, body in requests:
        answer = tenants.read(tenants.a, address, method, body)
        missing = "none/.." in path and answer.error == "ENOENT"
        assert answer.error == "EACCES" or missing, f"{method} {address}: {answer}"
        assert OTHERS not in answer.body
    assert everything(tenants) == before


def test_above_its_directory_a_token_sees_what_leads_there(tenants: Tenants) -> None:
    assert [entry["name"] for entry in tenants.ask(tenants.a, "GET", "/fs/").json()["entries"]] == ["a"]
    assert tenants.ask(tenants.a, "GET", "/fs/?after=a&limit=5").json() == {"entries": [], "more": False}
    page = tenants.ask(tenants.a, "GET", "/browse/").body
    assert b'"./a/"' in page
    assert b'"./b/"' not in page
    for method, path in (
        ("DELETE", "/fs/a?recursive=true"), ("POST", "/fs/a?op=rename&to=/c"), ("POST", "/fs/?op=setattr&mode=777"),
        ("POST", "/fs/a/..?op=setattr&mode=777"), ("GET", "/fs/?op=xattrs"),
    ):  # fmt: skip
        assert tenants.ask(tenants.a, method, path).error == "EACCES", path
    for path in ("/fs/a?op=mkdir&parents=true", "/fs/a?op=setattr&mode=755", "/fs/a/new/one?op=mkdir&parents=true"):
        assert tenants.ask(tenants.a, "POST", path).status in (200, 201), path


def members(archive: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {one.name: file.read() for one in tar if (file := tar.extractfile(one) if one.isfile() else None)}


def test_archives_and_batches_have_no_more_than_the_token(tenants: Tenants) -> None:
    found = members(tenants.read(tenants.a, "/fs/?archive=tar").body)
    assert found["files/a/sub/file"] == b"mine"
    assert OTHERS not in found.values()
    own = msgspec.json.encode({"files": [{"path": "/a/own"}]})
    assert members(tenants.read(tenants.a, routes.BATCH, "POST", own).body) == {"a/own": b"mine"}
    for path in ("/b/secret", "/a/to-file", "/a/../b/secret"):
        body = msgspec.json.encode({"files": [{"path": path}]})
        assert tenants.read(tenants.a, routes.BATCH, "POST", body).error == "EACCES"
    # An address that was given for a directory which has become a link since.
    assert tenants.ask(tenants.a, "POST", "/fs/a/turning?op=mkdir").status == 201
    address = urlsplit(tenants.ask(tenants.a, "GET", "/fs/a/turning?archive=tar").headers["location"])
    assert tenants.ask(tenants.a, "DELETE", "/fs/a/turning").status == 204
    assert tenants.ask(tenants.a, "POST", "/fs/a/turning?op=symlink&to=/b").status == 201
    answer = call(f"http://{address.netloc}", "GET", f"{address.path}?{address.query}")
    assert answer.error == "EACCES"
    without = re.sub("&within=[^&]*", "", address.query)
    assert call(f"http://{address.netloc}", "GET", f"{address.path}?{without}").error == "EACCES"


@pytest.mark.parametrize("who", ["a_reads", "all_reads"])
def test_a_token_for_reading_changes_nothing(tenants: Tenants, who: str) -> None:
    token, before = getattr(tenants, who), everything(tenants)
    assert tenants.read(token, "/fs/a/own").body == b"mine"
    for endpoint in ENDPOINTS:
        is_for_readers = endpoint.method in ("GET", "HEAD") or endpoint.path in (routes.BATCH, routes.SHARES)
        if not is_for_readers and endpoint.who not in OPEN:
            query = f"?op={endpoint.op}&to=/a/other&name=user.a&size=1&mode=600" if endpoint.op else ""
            answer = tenants.ask(token, endpoint.method, endpoint.path.format(volume="v", path="a/own") + query, b"")
            assert answer.status == 403, endpoint
            assert answer.error == "EACCES"
    assert everything(tenants) == before


def test_one_that_is_revoked_or_expired_is_good_for_nothing_from_then_on(tenants: Tenants) -> None:
    bearer = {"Authorization": f"Bearer {tenants.admin}"}
    short, long = (make_token(tenants.cluster, f"path=/a&ttl={ttl}", **bearer) for ttl in (1, 1000))
    wait_until(lambda: tenants.ask(short, "GET", "/fs/a/own").status == 401, "it expires")
    assert tenants.ask(long, "GET", "/fs/a/own").status in (200, 307)
    assert tenants.ask(tenants.a, "DELETE", f"{routes.TOKENS}?id={long[4:12]}").error == "EACCES"
    left = tenants.ask(tenants.admin, "DELETE", f"{routes.TOKENS}?id={long[4:12]}").json()["tokens"]
    assert long[4:12] not in {one["id"] for one in left}
    assert tenants.ask(long, "GET", "/fs/a/own").error == "ENOTOKEN"
    assert tenants.ask(tenants.admin, "DELETE", f"{routes.TOKENS}?id={long[4:12]}").error == "ENOENT"


def test_a_browser_shows_it_with_a_cookie(tenants: Tenants) -> None:
    url = tenants.cluster.url
    assert call(url, "POST", routes.LOGIN, b"dfs_none").error == "ENOTOKEN"
    answer = call(url, "POST", routes.LOGIN, tenants.a.encode())
    cookie = answer.headers["set-cookie"]  # the last one of several
    assert (answer.status, "HttpOnly" in cookie, "SameSite=Strict" in cookie) == (204, True, True)
    assert call(url, "GET", "/fs/a/own", Cookie=cookie.partition(";")[0]).status in (200, 307)
    assert "Path=/metrics;" in cookie, "not for all of the host: datanodes are other ports of it"
    behind = call(url, "POST", f"{routes.LOGOUT}?page=/files/of/us/", b"").headers["set-cookie"]
    assert behind.startswith("dfs_token=; Path=/files/of/us/metrics;")
    for page in ("", "a/", "/a", "/a;b/", "/%0d%0aX:y/"):
        assert call(url, "POST", f"{routes.LOGIN}?page={page}", tenants.a.encode()).status == (400 if page else 204)


@pytest.mark.parametrize(
    "query",
    ["rights=all", "path=a", "path=/a/../b", "ttl=0", "rights=admin&path=/a", "name=%00", "path=/a/to-absolute", "x=1"],
)
def test_what_makes_no_sense_makes_no_token(tenants: Tenants, query: str) -> None:
    before = tenants.ask(tenants.admin, "GET", routes.TOKENS).body
    assert tenants.ask(tenants.admin, "POST", f"{routes.TOKENS}?{query}").status in (400, 409)
    assert tenants.ask(tenants.admin, "GET", routes.TOKENS).body == before


def test_the_log_tells_who_was_refused_and_who_ran_the_cluster(tenants: Tenants) -> None:
    tenants.ask(tenants.a, "GET", "/fs/b/audited", X_DFS_Request_Id="by-a")
    tenants.ask(tenants.admin, "POST", "/cluster/release?", X_DFS_Request_Id="by-admin")
    log = tenants.cluster.namenode.log.read_text()
    (refused,) = [line for line in log.splitlines() if "request=by-a " in line]
    assert f"refused who={tenants.a[4:12]} method=GET path=/fs/b/audited address=127.0.0.1" in refused
    (done,) = [line for line in log.splitlines() if "request=by-admin" in line]
    assert f"administration who={tenants.admin[4:12]} method=POST path=/cluster/release? address=127.0.0.1" in done
    assert tenants.a not in log
