"""A browser does nothing here for pages of other sites, and nothing under a name that is not ours."""

from __future__ import annotations

import http.client
from urllib.parse import urlsplit

import pytest

from tests.cluster.harness.leave import leave
from tests.cluster.harness.plain_http import Answer, address_of, call, read_file
from tests.cluster.harness.real_cluster import Cluster

FIREFOX = "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
EVIL = "https://evil.example"


def ask(url: str, method: str, path: str, body: bytes = b"", **headers: str) -> Answer:
    """As `call`, with a Host of one's own."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=60)
    names = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method, path, body, {"Host": urlsplit(url).netloc, **names})
    answer = connection.getresponse()
    found = {name.lower(): value for name, value in answer.getheaders()}
    try:
        return Answer(answer.status, found, answer.read())
    finally:
        connection.close()


CHANGES = [
    ("PUT", "/fs/pages/there"),
    ("PUT", "/fs/pages/new"),
    ("DELETE", "/fs/pages/there"),
    ("POST", "/fs/pages/there?op=append"),
    ("POST", "/fs/pages/there?op=rename&to=/gone"),
    ("POST", "/fs/pages/x?op=mkdir"),
    ("POST", "/cluster/release"),
    ("POST", "/cluster/join"),
    ("GET", "/session"),
]


@pytest.mark.parametrize(("method", "path"), CHANGES, ids=str)
def test_nothing_changes_for_a_page_of_another_site(cluster: Cluster, method: str, path: str) -> None:
    call(cluster.url, "PUT", "/fs/pages/there?parents=true", b"precious")
    for headers in (
        {"Origin": EVIL, "Content_Type": "text/plain"},
        {"Origin": "null"},
        {"Origin": cluster.datanode_urls[0]},
        {"Sec_Fetch_Site": "cross-site"},
        {"Sec_Fetch_Site": "same-site", "Origin": cluster.url.rstrip("/")},
    ):
        answer = ask(cluster.url, method, path, b"x", **headers)
        assert (answer.status, answer.error) == (403, "EACCES"), headers
        assert "access-control-allow-origin" not in answer.headers
    assert [entry["name"] for entry in call(cluster.url, "GET", "/fs/pages").json()["entries"]] == ["there"]
    assert read_file(cluster.url, "/fs/pages/there").body == b"precious"


def test_a_datanode_does_nothing_for_them_either(cluster: Cluster) -> None:
    url = cluster.datanode_urls[0]
    shown = leave(cluster.datanodes[0])
    call(url, "PUT", "/blocks/00000000000000ba", b"data", X_DFS_Pass=shown)
    for method, path in (
        ("POST", "/sync"),
        ("DELETE", "/blocks/00000000000000ba"),
        ("PUT", "/blocks/00000000000000bb"),
        ("PUT", "/metadata/x"),
    ):
        assert ask(url, method, path, b"x", Origin=EVIL, X_DFS_Pass=shown).status == 403, path
    assert call(url, "GET", "/blocks/00000000000000ba?local=true", X_DFS_Pass=shown).body == b"data"
    assert call(url, "GET", "/blocks/00000000000000bb?local=true", X_DFS_Pass=shown).status == 404


def test_a_page_of_our_own_and_programs_may(cluster: Cluster) -> None:
    own = cluster.url.rstrip("/")
    assert ask(cluster.url, "PUT", "/fs/own", b"1", Origin=own, User_Agent=FIREFOX).status == 201
    assert ask(cluster.url, "PUT", "/fs/own", b"2", Origin=own, Sec_Fetch_Site="same-origin").status == 200
    assert ask(cluster.url, "DELETE", "/fs/own").status == 204


def test_a_name_that_was_made_to_point_here_gives_nothing(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/secret", b"secret")
    block = "00000000000000bc"
    shown = leave(cluster.datanodes[0])
    call(cluster.datanode_urls[0], "PUT", f"/blocks/{block}", b"data", X_DFS_Pass=shown)
    host = "rebound.evil.example"
    for url, path in (
        (cluster.url, "/fs/secret"),
        (cluster.url, "/fs/"),
        (cluster.url, "/cluster"),
        (cluster.datanode_urls[0], f"/blocks/{block}"),
    ):
        assert ask(url, "GET", path, Host=host).status == 403, path
        assert ask(url, "GET", path, Host=host, User_Agent=FIREFOX).status == 403, path
        assert ask(url, "GET", path, Host=host, Sec_Fetch_Site="same-origin").status == 403, path
        port = urlsplit(url).port
        for own in (f"localhost:{port}", f"127.0.0.1:{port}", f"[::1]:{port}", "namenode"):
            assert ask(url, "GET", path, Host=own, User_Agent=FIREFOX, X_DFS_Pass=shown).status in (200, 307), (
                path,
                own,
            )


def test_short_requests_take_the_same_names(cluster: Cluster) -> None:
    """What the framework never sees (short_requests.py)."""
    url = cluster.datanode_urls[0]
    block = "00000000000000bd"
    shown = leave(cluster.datanodes[0])
    call(url, "PUT", f"/blocks/{block}", b"data", X_DFS_Pass=shown)
    for host, status in (("rebound.evil.example", 403), ("localhost", 206), ("127.0.0.1", 206)):
        assert call_short(url, block, host, shown) == status


def call_short(url: str, block: str, host: str, shown: str) -> int:
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=60)
    connection.putrequest("GET", f"/blocks/{block}", skip_host=True, skip_accept_encoding=True)
    connection.putheader("Host", host)
    connection.putheader("Range", "bytes=0-1")
    connection.putheader("X-DFS-Pass", shown)
    connection.endheaders()
    try:
        return connection.getresponse().status
    finally:
        connection.close()


def test_what_users_stored_runs_no_script_on_our_address(cluster: Cluster) -> None:
    for name, sandboxed in (("a.html", True), ("a.svg", True), ("a.xml", True), ("a.pdf", False), ("a.txt", False)):
        call(cluster.url, "PUT", f"/fs/{name}", b"<svg onload=alert(1)>")
        headers = read_file(cluster.url, f"/fs/{name}").headers
        assert headers["x-content-type-options"] == "nosniff"
        assert headers["referrer-policy"] == "no-referrer"
        assert ("sandbox" in headers.get("content-security-policy", "")) is sandboxed, name


def test_other_origins_read_signed_urls_only(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/pages/signed?parents=true", b"words")
    datanode, _, signed = address_of(cluster.url, "/fs/pages/signed").partition("/files/")
    answer = ask(datanode, "GET", f"/files/{signed}", Origin=EVIL)
    assert (answer.body, answer.headers["access-control-allow-origin"]) == (b"words", EVIL)
    unsigned = f"/files/{signed.partition('pass=')[0]}"
    assert ask(datanode, "GET", f"{unsigned}pass=wrong", Origin=EVIL).status == 403
    for url, path in (
        (cluster.url, "/fs/pages/signed"),
        (cluster.url, "/login"),
        (datanode, unsigned),
        (datanode, "/metrics?pass=x"),
    ):
        assert "access-control-allow-origin" not in ask(url, "GET", path, Origin=EVIL).headers, path


def test_errors_are_pages_for_people_and_json_for_programs(cluster: Cluster) -> None:
    for url, path, status in ((cluster.url, "/fs/%3Cb%3E", 404), (cluster.datanode_urls[0], "/files/1/1/x", 403)):
        page = ask(url, "GET", path, User_Agent=FIREFOX, Accept="text/html,*/*")
        assert (page.status, page.headers["content-type"]) == (status, "text/html; charset=utf-8")
        assert b"<b>" not in page.body
        for agent, accept in ((FIREFOX, "*/*"), ("Java/17", "text/html, */*")):
            assert ask(url, "GET", path, User_Agent=agent, Accept=accept).error == page.headers["x-dfs-error"]
