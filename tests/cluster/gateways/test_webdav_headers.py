"""WebDAV's modification times, checksums, depths, CORS and timeouts."""

from __future__ import annotations

import hashlib
from base64 import b64encode

import pytest

from dfs import HttpNameNode
from tests.cluster.gateways.test_webdav_access import admin, dav, dfs, gateway
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.webdav_gateway import D, Dav, lock_info, properties_in, running_webdav, update

__all__ = ["admin", "dav", "dfs", "gateway"]


def mtime_ns(dfs: HttpNameNode, dav: Dav, path: str) -> int:
    return dfs.stat(f"{dav.top}/{path}").mtime_ns


@pytest.mark.parametrize("size", [0, 5, 17 << 20])
def test_client_sets_the_modification_time(dav: Dav, dfs: HttpNameNode, size: int) -> None:
    assert dav.send("PUT", "file", bytes(size), X_OC_Mtime="1700000000.25").headers["x-oc-mtime"] == "accepted"
    assert mtime_ns(dfs, dav, "file") == 1_700_000_000_250_000_000
    copied = dav.send("COPY", "file", Destination=f"{dav.top}/copy", X_OC_Mtime="5")
    assert (copied.headers["x-oc-mtime"], mtime_ns(dfs, dav, "copy")) == ("accepted", 5 * 10**9)
    assert properties_in(dav.send("PROPPATCH", "copy", update("<D:lastmodified>7</D:lastmodified>")))
    assert mtime_ns(dfs, dav, "copy") == 7 * 10**9
    assert dav.status("PUT", "other", b"x", X_OC_Mtime="yesterday") == 400


def test_body_must_match_its_checksum(dav: Dav) -> None:
    for header in (
        {"Content_MD5": b64encode(hashlib.md5(b"good").digest()).decode()},
        {"OC_Checksum": f"SHA1:{hashlib.sha1(b'good').hexdigest()}"},
    ):
        dav.put("file", b"good", **header)
        assert [dav.status("PUT", "file", body, **header) for body in (b"", b"evil", bytes(1 << 20))] == [400] * 3
        assert dav.get("file") == b"good"


@pytest.mark.parametrize("depth", [{}, {"Depth": "infinity"}])
def test_propfind_describes_a_whole_tree(dav: Dav, dfs: HttpNameNode, depth: dict[str, str]) -> None:
    for directory in ("a", "a/b", "closed"):
        dfs.mkdir(f"{dav.top}/{directory}")
        dav.put(f"{directory}/file")
    dfs.chmod(f"{dav.top}/closed", 0o700)
    answer = Dav(dav.url, dav.top, dfs.create_token(uid=1000).token).send("PROPFIND", "", **depth)
    found = {href.removeprefix(dav.top): values for href, values in properties_in(answer).items()}
    assert list(found) == ["/", "/a/", "/a/b/", "/a/b/file", "/a/file", "/closed/"]
    assert found["/a/b/file"][f"{D}getcontentlength"].text == "4"
    assert b"/closed/</D:href><D:status>HTTP/1.1 403" in answer.body


def test_listed_origin_may_use_the_gateway(cluster: Cluster, dav: Dav, admin: str) -> None:
    origin = "https://app.example.org"
    with running_webdav(cluster, "cors", DFS_TOKEN=admin, DFS_CORS_ORIGINS=origin) as running:
        page, anonymous = Dav(running.url, dav.top, admin), Dav(running.url, dav.top)
        asked = {"Access_Control_Request_Method": "PROPFIND", "Access_Control_Request_Headers": "depth"}
        preflight = anonymous.send("OPTIONS", "", Origin=origin, **asked)
        assert "PROPFIND" in preflight.headers["access-control-allow-methods"]
        answers = [
            preflight,
            page.send("PUT", "file", b"x", Origin=origin),
            page.send("PROPFIND", "", Origin=origin, Depth="1"),
            page.send("LOCK", "file", lock_info(), Origin=origin),
            anonymous.send("GET", "file", Origin=origin),
        ]
        assert [one.status for one in answers] == [204, 201, 207, 200, 401]
        assert {one.headers["access-control-allow-origin"] for one in answers} == {origin}
        assert "Lock-Token" in answers[3].headers["access-control-expose-headers"]
        refused = page.send("PUT", "other", b"x", Origin="https://other.example.org")
        assert (refused.status, "access-control-allow-origin" in refused.headers) == (403, False)


def test_stalled_body_gets_408(cluster: Cluster, dav: Dav, admin: str) -> None:
    with running_webdav(cluster, "impatient", DFS_TOKEN=admin, DFS_BODY_TIMEOUT="0.3") as running:
        for method in ("PUT", "PROPFIND"):
            assert Dav(running.url, dav.top, admin).status(method, "file", b"<", Content_Length="2") == 408
