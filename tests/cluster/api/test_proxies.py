"""Real nginx and Traefik in front of a namenode: with tight limits, and as docs/proxies.md sets them up.

Debian has nginx; conda-forge has traefik.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import random
import re
import socket
import subprocess
import sys

import aiohttp
import pytest
import requests

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.browser import Page, needs_browser
from tests.cluster.harness.real_cluster import DEADLINE_S, ROOT, free_ports, wait_until
from tests.cluster.harness.s3_gateway import Bucket, S3Gateway, running_gateway
from tests.pipe import Pipe
from tests.suites import require

MIB = 1 << 20
CONTENT = random.Random(1).randbytes(20 * MIB + 5)
NGINX, TRAEFIK, ROUTES, NGINX_S3 = re.findall(r"^```\n(.*?)^```", (ROOT / "docs/proxies.md").read_text(), re.M | re.S)


@pytest.fixture
def start(cluster, tmp_path):
    """Start a proxy with a configuration for port 80 and a namenode at port 8180, and return its URL."""
    processes = []

    def start_proxy(program, configuration, namenode=cluster.url):
        require(program)
        (port,) = free_ports(1)

        def write(name, text):
            text = text.replace("http://127.0.0.1:8180", namenode.rstrip("/")).replace("dfs.example.org", "127.0.0.1")
            text = text.replace("listen 80;", f"listen 127.0.0.1:{port};").replace('":80"', f'"127.0.0.1:{port}"')
            (tmp_path / name).write_text(text.replace("/etc/traefik", str(tmp_path)))
            return tmp_path / name

        if program == "nginx":
            kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
            folders = "".join(f"{kind}_temp_path {tmp_path / kind};" for kind in kinds)
            head = f"daemon off; master_process off; pid {tmp_path}/pid; events {{}}"
            file = write("nginx.conf", f"{head} http {{ access_log off; {folders} {configuration} }}")
            command = ["nginx", "-e", "stderr", "-c", file]
        else:
            write("dfs.yml", ROUTES)
            file = write("traefik.yml", f"{configuration}global:\n  checkNewVersion: false\n")
            command = ["traefik", "--configFile", file]
        processes.append(subprocess.Popen(command))
        url = f"http://127.0.0.1:{port}/"

        def is_routing():
            with contextlib.suppress(requests.ConnectionError):
                return requests.get(f"{url}healthz", timeout=DEADLINE_S).status_code != 404

        wait_until(is_routing, "the proxy routes requests")
        return url

    yield start_proxy
    for process in processes:
        process.kill()
        process.wait()


def plain_nginx(settings=""):
    return f"server {{ listen 80; location / {{ {settings} proxy_pass http://127.0.0.1:8180; }} }}"


def command(url, *words, stdin=b""):
    done = subprocess.run([sys.executable, ROOT / "dfs.py", "--url", url, *words], input=stdin, capture_output=True)
    assert done.returncode == 0, done.stderr


def test_the_default_body_limit_of_nginx(start, tmp_path):
    url = start("nginx", plain_nginx())
    assert requests.put(f"{url}fs/whole", CONTENT[: 2 * MIB], timeout=DEADLINE_S).status_code == 413
    (tmp_path / "tree").mkdir()
    files = {f"{size}": CONTENT[:size] for size in (10, *range(50_000, 50_100), MIB, MIB + 1, 3 * MIB, len(CONTENT))}
    for name, data in files.items():
        (tmp_path / "tree" / name).write_bytes(data)
    command(url, "put", "-r", tmp_path / "tree", "/put")
    command(url, "sync", tmp_path / "tree", "dfs:/synced")
    command(url, "put", "-", "/stdin", stdin=CONTENT)

    async def write(path, data):
        async with AsyncNameNode(url) as client, client.open(path, "wb") as file:
            await file.write(data)

    asyncio.run(write("/async", CONTENT))
    asyncio.run(write("/async-small", CONTENT[: 3 * MIB]))
    with HttpNameNode(url) as dfs:
        dfs.append("/async-small", Pipe(CONTENT[3 * MIB : 5 * MIB]))
        assert dfs.cat("/async-small") == CONTENT[: 5 * MIB]
        assert dfs.cat("/stdin") == dfs.cat("/async") == CONTENT
        for name, data in files.items():
            assert dfs.cat(f"/put/{name}") == dfs.cat(f"/synced/{name}") == data


@pytest.mark.parametrize("size", [6 * MIB, 10 * MIB])
def test_the_read_timeout_of_traefik(start, tmp_path, size):
    url = start("traefik", TRAEFIK.replace("readTimeout: 0", "readTimeout: 2s"))
    (tmp_path / "file").write_bytes(CONTENT[:size])
    command(url, "put", "--bwlimit", "1M", tmp_path / "file", f"/slow{size}")
    with HttpNameNode(url) as dfs:
        assert dfs.cat(f"/slow{size}") == CONTENT[:size]


@pytest.mark.parametrize(
    ("program", "configuration"), [("nginx", NGINX), ("traefik", TRAEFIK)], ids=["nginx", "traefik"]
)
def test_the_documented_set_up(start, program, configuration):
    url = start(program, configuration)
    names = [b"a b", b"100%", b"%2F", b"what?#;&+", b"back\\slash", b"\xff", "ü".encode()]
    with HttpNameNode(url) as dfs:
        dfs.mkdir(f"/{program}")
        with dfs.watch(f"/{program}") as events:
            dfs.tee(f"/{program}/large", io.BytesIO(CONTENT))
            assert next(events).path == f"/{program}/large"
        assert dfs.cat(f"/{program}/large") == CONTENT
        for name in names:
            dfs.tee(f"/{program}/".encode() + name, name)
            assert dfs.cat(f"/{program}/".encode() + name) == name
        dfs.makedirs(f"/{program}/" + "/".join(["ü" * 120] * 16))
    assert requests.put(f"{url}fs/{program}/whole", CONTENT, timeout=DEADLINE_S).status_code == 201

    async def open_session():
        async with aiohttp.ClientSession() as session, session.ws_connect(f"{url}session") as connection:
            return not connection.closed

    assert asyncio.run(open_session())


def test_the_documented_set_up_for_s3(start, cluster, monkeypatch):
    with running_gateway(cluster) as gateway, HttpNameNode(cluster.url) as dfs, monkeypatch.context() as patch:
        url = start("nginx", NGINX_S3.replace("http://127.0.0.1:8190", gateway.url.rstrip("/")))
        patch.setattr(S3Gateway, "url", url.rstrip("/"))
        bucket = Bucket.create(gateway, dfs.create_s3_key(), signature_version="s3v4")
        metadata = {"file_name": "a.txt", "dotted.name": "x" * 7000}
        for key in ("a b+c", "100%/%2F", "what?#;&", "/".join(["ü" * 120] * 4)):
            bucket.put(key, b"data", Metadata=metadata)
            assert bucket.head_object(Key=key)["Metadata"] == metadata
            assert requests.get(bucket.url("get_object", Key=key), timeout=DEADLINE_S).content == b"data"
        bucket.put("whole", CONTENT)
        upload = bucket.begin("parts")
        parts = [bucket.part(upload, 1, CONTENT[: 8 * MIB]), bucket.part(upload, 2, CONTENT[8 * MIB :])]
        assert bucket.complete(upload, parts)["Location"] == f"{url}{bucket.name}/parts"
        assert bucket.get("whole") == bucket.get("parts") == CONTENT


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("client_max_body_size 1k;", "413 .* from nginx.*client_max_body_size"),
        ("return 403;", "403 Forbidden from nginx.*credentials"),
        ("return 504;", "504 Gateway Timeout from nginx.*timeout"),
        ("", "502 Bad Gateway from nginx.*is down"),
    ],
)
def test_an_error_page_is_explained(start, cluster, settings, message):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = start(
            "nginx", plain_nginx(settings), cluster.url if settings else f"http://127.0.0.1:{unused.getsockname()[1]}"
        )
        with HttpNameNode(url, 1) as dfs, pytest.raises(ConnectionError, match=message):
            dfs.tee("/refused", CONTENT[:MIB])


@needs_browser
@pytest.mark.parametrize("limit", ["1m", "300k"])
def test_the_page_uploads_past_the_body_limit_of_nginx(start, cluster, driver, tmp_path, limit):
    page = Page(driver, start("nginx", plain_nginx(f"client_max_body_size {limit}; proxy_set_header Host $http_host;")))
    files = {tmp_path / f"page-{limit}-{size}": CONTENT[:size] for size in (MIB, 5 * MIB + 1)}
    for file, data in files.items():
        file.write_bytes(data)
    page.open("")
    page.upload(*files)
    page.wait_text("#transfers-title", "2 of 2 items uploaded")
    with HttpNameNode(cluster.url) as dfs:
        assert all(dfs.read_bytes(f"/{file.name}") == data for file, data in files.items())


@needs_browser
def test_the_page_replaces_a_file_through_a_proxy_that_compresses(start, cluster, driver, tmp_path):
    page = Page(driver, start("nginx", plain_nginx("gzip on; proxy_set_header Host $http_host;")))
    (tmp_path / "replaced.html").write_text("new")
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_text("/replaced.html", "old" * 100)
        assert requests.head(f"{page.url}fs/replaced.html", timeout=DEADLINE_S).headers["ETag"].startswith("W/")
        page.open("")
        page.upload(tmp_path / "replaced.html")
        page.wait_text("#conflict", "already exists")
        page.find("#conflict-replace").click()
        page.wait_text("#transfers-title", "1 of 1 item uploaded")
        assert dfs.read_text("/replaced.html") == "new"
