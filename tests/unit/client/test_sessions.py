"""`session=`: the user's settings are used, and the client's guarantees hold with them."""

from __future__ import annotations

import errno
import io
import pickle
import socket
import threading

import pytest
import requests
from requests.adapters import HTTPAdapter
from urllib3 import Retry

from dfslib.client.namenode import HttpNameNode
from dfslib.wire import routes
from tests.unit.client.fake_server import Reply
from tests.unit.client.test_transport import NAMES, free_port

MISSING = Reply(404, headers={routes.HEADER_ERROR: "ENOENT"})
CONTENT = {"Accept-Ranges": "bytes", "ETag": '"1-1"'}


@pytest.fixture
def session():
    with requests.Session() as session:
        session.trust_env = False
        yield session


def test_adapters_headers_and_hooks_are_used(serve, session):
    calls = []

    class Counting(HTTPAdapter):
        def send(self, request, **settings):
            calls.append(request.method)
            return super().send(request, **settings)

    server = serve(lambda seen: Reply(200, b"hello", CONTENT))
    session.mount("http://", Counting())
    session.headers["X-Tenant"] = "blue"
    session.hooks["response"].append(lambda response, **_: calls.append(response.content))
    assert HttpNameNode(server.url, session=session).cat("/f") == b"hello"
    assert calls == ["GET", b"hello"]
    assert server.seen[0].headers["x-tenant"] == "blue"
    assert server.seen[0].headers["accept-encoding"] == "identity"


def test_names_pass_a_proxy_unchanged(serve, session):
    proxy = serve(lambda seen: MISSING)
    session.proxies["http"] = proxy.url
    url = f"http://127.0.0.1:{free_port()}"
    dfs = HttpNameNode(url, session=session)
    for name in NAMES:
        assert not dfs.exists(b"/d/" + name)
    sent = [seen.target.replace("%2E", ".") for seen in proxy.seen]
    assert sent == [url + routes.fs(b"/d/" + name) for name in NAMES]


def test_a_proxy_that_is_down_is_named(session, fake_time):
    session.proxies["http"] = f"http://127.0.0.1:{free_port()}"
    with pytest.raises(ConnectionRefusedError, match="the session's proxy"):
        HttpNameNode(f"127.0.0.1:{free_port()}", 1, fake_time.timing(), session=session).exists("/")


@pytest.mark.parametrize("token", ["dfs_abc", None])
def test_credentials_go_to_the_namenode_only(serve, session, token, tmp_path, monkeypatch):
    (tmp_path / "netrc").write_text("default login me password secret\n")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    monkeypatch.setenv("no_proxy", "*")
    datanode = serve(lambda seen: Reply(200, b"hello", CONTENT), role="datanode")
    namenode = serve(lambda seen: Reply(307, b"{}", {"Location": f"{datanode.url}files/1/1/f"}))
    session.trust_env, session.auth = True, ("a", "b")
    session.headers["Authorization"] = "Bearer other"
    session.cookies.set("login", "secret")
    assert HttpNameNode(namenode.url, token=token, session=session).cat("/f") == b"hello"
    assert namenode.seen[0].headers["authorization"] == (f"Bearer {token}" if token else "Basic YTpi")
    assert namenode.seen[0].headers["cookie"] == "login=secret"
    assert {"authorization", "cookie"}.isdisjoint(datanode.seen[0].headers)


def test_without_a_session_the_environment_and_cookies_are_ignored(serve, connect, tmp_path, monkeypatch):
    (tmp_path / "netrc").write_text("default login me password secret\n")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    monkeypatch.setenv("no_proxy", "")
    server = serve(lambda seen: Reply(404, headers={**MISSING.headers, "Set-Cookie": "sticky=1; Path=/"}))
    dfs = connect(server.url)
    assert not dfs.exists("/a")
    assert not dfs.exists("/b")
    assert {"authorization", "cookie"}.isdisjoint(server.seen[1].headers)


def test_an_adapter_that_retries_sends_the_whole_body_again(serve, session):
    server = serve(lambda seen: Reply(drop=True) if len(server.seen) == 1 else MISSING)
    session.mount("http://", HTTPAdapter(max_retries=Retry(3)))
    with pytest.raises(FileNotFoundError):
        HttpNameNode(server.url, session=session).tee("/f", io.BytesIO(b"content"))
    assert [seen.body for seen in server.seen] == [b"content"] * 2


def test_truncated_headers_are_detected(session):
    def answer():
        connection, _ = listener.accept()
        with connection:
            connection.recv(1 << 16)
            connection.sendall(b"HTTP/1.1 404 x\r\nX-DFS-Server: namenode/0\r\nX-DFS-Error: ENOENT")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=answer)
        thread.start()
        dfs = HttpNameNode(f"127.0.0.1:{listener.getsockname()[1]}", 1, session=session)
        with pytest.raises(ConnectionError) as caught:
            dfs.exists("/f")
        thread.join()
    assert caught.value.errno in (errno.ECONNRESET, errno.ETIMEDOUT)


def test_a_missing_certificate_file_is_not_retried(session, fake_time):
    session.verify = "/no/such/ca.pem"
    with pytest.raises(OSError, match=r"/no/such/ca\.pem") as caught:
        HttpNameNode(f"https://127.0.0.1:{free_port()}", 30, fake_time.timing(), session=session).exists("/")
    assert not isinstance(caught.value, ConnectionError)


def test_the_session_is_pickled_with_the_client(serve, session):
    server = serve(lambda seen: MISSING)
    session.headers["X-Tenant"] = "blue"
    assert not pickle.loads(pickle.dumps(HttpNameNode(server.url, session=session))).exists("/f")
    assert server.seen[0].headers["x-tenant"] == "blue"
