"""What a holder of a token, or nobody, must not get: each of these was found to be possible."""

from __future__ import annotations

import http.client
import io
import socket
import tarfile
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from dfslib.errors import IncompleteBody
from dfslib.wire import routes
from tests.cluster.access.test_tokens import Tenants, make_token, prepare
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S


@pytest.fixture(scope="module")
def tenants(cluster: Cluster) -> Tenants:
    return prepare(cluster)


def test_a_condition_on_a_link_tells_nothing_of_what_is_outside(tenants: Tenants) -> None:
    answers = []
    for name in ("secret", "none"):
        assert tenants.ask(tenants.a, "POST", f"/fs/a/to-{name}?op=symlink&to=/b/{name}").status == 201
        path = f"/fs/a/to-{name}?op=setattr&mode=777&follow=false"
        answer = tenants.ask(tenants.a, "POST", path, None, If_Match='"1-1"')
        answers.append((answer.status, answer.json().get("message")))
    assert answers[0] == answers[1]


def test_the_id_of_anothers_request_gets_nothing(tenants: Tenants) -> None:
    shown = {"X_DFS_Request_Id": "of-admin"}
    assert tenants.ask(tenants.admin, "PUT", "/fs/b/by-id", b"x", **shown).status == 201
    for body in (b"x", b"y"):
        assert tenants.ask(tenants.a, "PUT", "/fs/b/by-id", body, **shown).error == "EACCES"


def test_who_watches_with_a_token_that_is_revoked_hears_no_more(tenants: Tenants) -> None:
    token = make_token(tenants.cluster, "path=/b", Authorization=f"Bearer {tenants.admin}")
    address = urlsplit(tenants.cluster.url).netloc
    with closing(http.client.HTTPConnection(address, timeout=DEADLINE_S)) as watcher:
        watcher.request("GET", f"{routes.EVENTS}?path=/b", headers={"Authorization": f"Bearer {token}"})
        with watcher.getresponse() as answer:
            while not answer.readline().startswith(b"data:"):
                pass
            assert tenants.ask(tenants.admin, "DELETE", f"{routes.TOKENS}?id={token[4:12]}").status == 200
            wait_until(lambda: tenants.ask(token, "GET", "/fs/b/").status == 401, "it is revoked")
            assert tenants.ask(tenants.admin, "PUT", "/fs/b/after", b"").status == 201
            assert b"/b/after" not in answer.read()


def test_an_archive_has_no_file_that_took_the_place_of_the_directory(tenants: Tenants) -> None:
    token = make_token(tenants.cluster, "path=/t/sub", Authorization=f"Bearer {tenants.admin}")
    assert tenants.ask(tenants.admin, "DELETE", "/fs/t/sub").status == 204
    assert tenants.ask(tenants.admin, "PUT", "/fs/t/sub", b"not his").status == 201
    assert tenants.ask(token, "GET", "/fs/t/sub").error == "EACCES"
    with tarfile.open(fileobj=io.BytesIO(tenants.read(token, "/fs/t/?archive=tar").body)) as archive:
        assert all(one.size == 0 for one in archive)


def test_the_audit_names_the_token_that_was_refused(tenants: Tenants) -> None:
    assert tenants.ask(tenants.a, "POST", "/cluster/release", None, X_DFS_Request_Id="audited").status == 403
    (line,) = [line for line in tenants.cluster.namenode.log.read_text().splitlines() if "request=audited" in line]
    assert f"who={tenants.a[4:12]}" in line


def test_links_with_long_ways_end_somewhere(tenants: Tenants) -> None:
    """Forty of them kept the namenode busy for seconds, with one request."""
    for number in range(4):
        to = "/a/.." * 680 + (f"/a/w{number + 1}" if number < 3 else "/a")
        assert tenants.ask(tenants.a, "POST", f"/fs/a/w{number}?op=symlink&to={to}").status == 201
    assert tenants.ask(tenants.a, "GET", "/fs/a/w0/?limit=1").error == "ELOOP"
    assert tenants.ask(tenants.a, "GET", "/fs/a/w3/?limit=1").status == 200


def test_bodies_that_never_come_keep_nobody_out(make_cluster: MakeCluster) -> None:
    """Connections with a request under way are not given up for others: a stranger had all of them."""
    cluster = make_cluster(1)
    url = urlsplit(cluster.url)
    with socket.create_connection((url.hostname, url.port), timeout=DEADLINE_S) as stalled:
        stalled.sendall(b"POST /login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nd")
        with closing(http.client.HTTPResponse(stalled)) as response:
            response.begin()
            assert response.status == IncompleteBody.http_status
            assert IncompleteBody.code.encode() in response.read()
