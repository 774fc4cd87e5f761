"""Projects and quotas over HTTP, in Python and in the command."""

from __future__ import annotations

import asyncio
import errno
import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.filesystem_spec import DfsFileSystem
from dfslib.client.namenode import HttpNameNode
from dfslib.client.results import ProjectInfo
from tests.cluster.clients.test_cli import Dfs, dfs
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S

__all__ = ["dfs"]

KIB = 1024


@pytest.fixture
def client(cluster: Cluster) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url) as made:
        yield made
        assert [problem for problem in made.fsck().problems if problem.kind == "metadata"] == []


@contextmanager
def fails(number: int, text: str = "") -> Iterator[None]:
    with pytest.raises(OSError, match=text or None) as raised:
        yield
    assert raised.value.errno == number, raised.value


def project(client: HttpNameNode, path: str) -> ProjectInfo:
    found = client.project_of(path, flush=True)
    assert found is not None
    return found


@pytest.mark.smoke
def test_the_write_that_does_not_fit_is_refused_and_deleting_makes_room_at_once(client: HttpNameNode) -> None:
    client.makedirs("/fit/sub")
    client.tee("/fit/sub/old", bytes(600 * KIB))
    made = client.set_quota("/fit", 1000 * KIB, 4)
    assert (made.state, made.bytes, made.files, made.directories) == ("ready", 600 * KIB, 3, 2)
    with fails(errno.EDQUOT, "quota"):
        client.tee("/fit/new", bytes(400 * KIB + 1))
    with fails(errno.EDQUOT):
        client.copy("/fit/sub/old", "/fit/copy")
    client.tee("/fit/new", bytes(400 * KIB))
    client.tee("/fit/new", b"x" * 400 * KIB)
    with fails(errno.EDQUOT):
        client.append("/fit/new", b"1")
    with fails(errno.EDQUOT):
        client.mkdir("/fit/fifth")
    client.set_quota("/fit", 500 * KIB)
    client.truncate("/fit/new", 100 * KIB)
    client.rename("/fit/new", "/fit/renamed")
    assert client.cat("/fit/sub/old")
    client.rm("/fit/sub", recursive=True)
    client.tee("/fit/again", bytes(400 * KIB))
    assert (project(client, "/fit").bytes, project(client, "/fit/again").max_files) == (500 * KIB, 4)


def test_a_body_is_refused_before_it_is_read_or_once_it_is_too_long(cluster: Cluster, client: HttpNameNode) -> None:
    client.set_quota("/body", 200 * KIB, parents=True)
    address = urlsplit(cluster.url)
    chunk = b"%x\r\n%s\r\n" % (201 * KIB, bytes(201 * KIB))
    for header, body in (
        ("Content-Length: 999999\r\nExpect: 100-continue", b""),
        ("Transfer-Encoding: chunked", chunk),
    ):
        with socket.create_connection((address.hostname, address.port), DEADLINE_S) as connection:
            connection.sendall(f"PUT /fs/body/f HTTP/1.1\r\nHost: {address.netloc}\r\n{header}\r\n\r\n".encode() + body)
            assert connection.recv(12) == b"HTTP/1.1 507"
    assert client.ls("/body") == []


def test_an_unfinished_upload_counts_once(cluster: Cluster, client: HttpNameNode) -> None:
    def post(name: str, query: str, size: int = 0) -> tuple[int, str]:
        answer = call(cluster.url, "POST", f"/fs/parts/{name}?{query}", bytes(size))
        return answer.status, answer.json()["upload"] if query == "op=upload" else ""

    client.mkdir("/parts")
    _, early = post("early", "op=upload")
    client.set_quota("/parts", 300 * KIB)
    assert post("big", f"op=upload&size={301 * KIB}")[0] == 507
    _, upload = post("f", "op=upload")
    for _ in range(2):
        assert post("f", f"op=part&upload={upload}&offset=0", 200 * KIB)[0] == 200
    assert post("f", f"op=part&upload={upload}&offset={200 * KIB}", 101 * KIB)[0] == 507
    assert post("early", f"op=part&upload={early}&offset=0", 101 * KIB)[0] == 507
    assert project(client, "/parts").unnamed_bytes == 200 * KIB
    assert post("f", f"op=commit&upload={upload}&size={200 * KIB}")[0] == 201
    assert (project(client, "/parts").bytes, project(client, "/parts").unnamed_bytes) == (200 * KIB, 0)


def stage(cluster: Cluster, path: str, size: int, query: str = "") -> str:
    """Begin an upload and send its bytes. Return the query that commits it."""
    upload = call(cluster.url, "POST", f"/fs{path}?op=upload{query}").json()["upload"]
    assert call(cluster.url, "POST", f"/fs{path}?op=part&upload={upload}&offset=0", bytes(size)).status == 200
    return f"op=commit&upload={upload}&size={size}{query}"


def test_an_abandoned_upload_gives_way_to_its_retry_only(cluster: Cluster, client: HttpNameNode) -> None:
    client.set_quota("/retry", 300 * KIB, parents=True)
    abandoned = stage(cluster, "/retry/f", 200 * KIB)
    for name, size in (("other", 200), ("f", 301)):
        with fails(errno.EDQUOT):
            client.write_bytes(f"/retry/{name}", bytes(size * KIB))
    assert project(client, "/retry").unnamed_bytes == 200 * KIB
    stage(cluster, "/retry/f", 200 * KIB)  # without a size
    assert call(cluster.url, "POST", f"/fs/retry/f?{abandoned}").status == 410
    client.write_bytes("/retry/f", bytes(250 * KIB))
    stage(cluster, "/retry/f", 250 * KIB)
    retry = stage(cluster, "/retry/f", 280 * KIB)
    assert call(cluster.url, "POST", f"/fs/retry/f?{retry}").status == 200


def test_replacements_in_parts_need_quota_only_for_what_they_add(cluster: Cluster, client: HttpNameNode) -> None:
    client.set_quota("/swap", 300 * KIB, parents=True)
    for name in "ab":
        client.write_bytes(f"/swap/{name}", bytes(140 * KIB))
    assert call(cluster.url, "POST", f"/fs/swap/a?op=upload&size={160 * KIB}").status == 201
    assert call(cluster.url, "POST", f"/fs/swap/a?op=upload&size={161 * KIB}").status == 507
    assert call(cluster.url, "POST", f"/fs/swap/a?op=upload&append=true&size={21 * KIB}").status == 507
    first, second = (stage(cluster, f"/swap/{name}", 145 * KIB) for name in "ab")
    client.write_bytes("/swap/small", bytes(10 * KIB))
    assert call(cluster.url, "POST", f"/fs/swap/a?{first}").status == 200
    assert call(cluster.url, "POST", f"/fs/swap/b?{second}&append=true").status == 507
    client.rename("/swap/b", "/swap/moved")
    assert call(cluster.url, "POST", f"/fs/swap/b?{second}").status == 507


def test_borders_and_nesting(cluster: Cluster, client: HttpNameNode, dfs: Dfs) -> None:
    for name in ("one", "two"):
        client.create_project(f"/border/{name}", parents=True)
    client.makedirs("/border/one/tree/sub")
    client.tee("/border/one/tree/sub/f", b"data")
    for refused in ("/", "/border", "/border/one/tree"):
        with fails(errno.EINVAL, "root|nest"):
            client.create_project(refused)
    with fails(errno.EXDEV, "has a project"):
        client.rename("/border/two", "/border/one/two")
    for source, target in (("one/tree", "out"), ("out", "two/tree"), ("two/tree", "one/tree")):
        client.rename(f"/border/{source}", f"/border/{target}")
    assert call(cluster.url, "POST", "/fs/border/one/tree/sub/f?op=link&to=/border/f").error == "EXPROJECT"
    assert dfs("mv", "/border/one/tree", "/border/two/").returncode == 0

    def usage():
        return [(one.bytes - one.unnamed_bytes, one.files) for one in client.projects("/border")]

    wait_until(lambda: usage() == [(0, 1), (4, 4)], "the sources are freed, as after a recursive delete")
    DfsFileSystem("127.0.0.1", cluster.namenode.port).mv("/border/two/tree", "/border/out", recursive=True)
    assert (client.cat("/border/out/sub/f"), client.ls("/border/two")) == (b"data", [])
    client.rename("/border/two", "/border/out/three")
    assert [one.path for one in client.projects("/border")] == ["/border/one", "/border/out/three"]
    client.rm("/border", recursive=True)
    assert [one for one in client.projects() if one.path.startswith("/border")] == []


def test_a_project_with_snapshots_stays(client: HttpNameNode) -> None:
    client.set_quota("/kept/team", 100, parents=True)
    client.tee("/kept/team/f", bytes(80))
    client.create_snapshot("/kept/team", "s")
    client.rm("/kept/team/f")
    client.mkdir("/kept/empty")
    for removal in (
        lambda: client.remove_project("/kept/team"),
        lambda: client.rmdir("/kept/team"),
        lambda: client.rename("/kept/empty", "/kept/team"),
        lambda: client.rm("/kept", recursive=True),
    ):
        with fails(errno.EPERM, "snapshots"):
            removal()
    with fails(errno.EROFS):
        client.create_project("/kept/team/.snapshots/s")
    client.tee("/kept/team/g", bytes(80))
    with fails(errno.EDQUOT):
        client.undelete("/kept/team/f")
    client.rm("/kept/team/g")
    client.undelete("/kept/team/f")
    assert project(client, "/kept/team").bytes == 80
    client.delete_snapshot("/kept/team", "s")
    client.rm("/kept", recursive=True)


def test_the_commands(cluster: Cluster, client: HttpNameNode, dfs: Dfs, tmp_path) -> None:
    for number in range(1500):  # more than the namenode marks before it responds
        (tmp_path / "tree" / str(number % 7)).mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / str(number % 7) / str(number)).write_bytes(b"12")
    client.put(tmp_path / "tree", "/cli")
    made = json.loads(dfs("quota", "set", "/cli", "3K", "--files", "2000", "--json").stdout)
    assert [made[key] for key in ("state", "bytes", "files", "max_bytes")] == ["ready", 3000, 1508, 3072]
    assert dfs("quota", "ls", "/cli/3").stdout.split()[-9:] == b"3.0K 3.0K 98% 1508 2000 76% ready 0 /cli".split()
    assert dfs("du", "-sb", "/cli").stdout == dfs("du", "-b", "/cli").stdout.splitlines(keepends=True)[-1]
    usage = json.loads(dfs("df", "/cli/3/3", "--json").stdout)
    assert [usage[key] for key in ("capacity", "used", "available", "files")] == [3072, 3000, 72, 1500]
    wait_until(lambda: "/cli (97 %)" in str(client.status().health.findings), "the finding appears")
    assert 'dfs_project_quota_bytes{path="/cli"} 3072' in call(cluster.url, "GET", "/metrics").body.decode()
    assert b"already uses more than 100 bytes" in dfs("quota", "set", "/cli", "100").stderr
    assert json.loads(dfs("quota", "set", "/cli", "None", "--json").stdout)["max_files"] == 2000
    assert dfs("quota", "rm", "/cli").returncode == 0
    assert json.loads(dfs("quota", "ls", "/cli", "--json").stdout) == []
    assert len(json.loads(dfs("project", "ls", "/cli", "--json").stdout)) == 1
    assert dfs("project", "rm", "/cli").returncode == 0
    assert client.projects("/cli") == []
    for wrong in (["set", "/cli"], ["set", "/cli", "0"], ["set", "/cli", "lots"], ["ls", "/cli", "1G"], ["rm"]):
        assert dfs("quota", *wrong).returncode == 2
    assert b"not a project" in dfs("project", "rm", "/cli").stderr


def test_the_files_of_an_export_do_not_count(cluster: Cluster, client: HttpNameNode, dfs: Dfs) -> None:
    exporter = Exporter(cluster, "/mixed/laptop:rw")
    exporter.start()
    try:
        assert client.set_quota("/mixed", 10).exports == 1
        client.tee("/mixed/laptop/f", bytes(8 * KIB))
        assert (project(client, "/mixed").bytes, client.project_of("/mixed/laptop/f")) == (0, None)
        assert dfs("du", "-sb", "/mixed").stdout.split()[0] == b"8192"
        with fails(errno.EDQUOT):
            client.copy("/mixed/laptop/f", "/mixed/f")
    finally:
        exporter.stop()


def test_the_asyncio_client(cluster: Cluster) -> None:
    async def main() -> None:
        async with AsyncNameNode(cluster.url) as client:
            made = await client.set_quota("/async \udcff", max_files=5, parents=True)
            assert (made.path, await client.projects(made.path)) == ("/async \udcff", [made])

    asyncio.run(main())


def test_only_administrators_change_quotas_and_scoped_tokens_see_only_their_own(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    with administering(cluster) as admin:
        for name in ("a", "b"):
            admin.set_quota(f"/{name}", 100, parents=True)
        tokens = [admin.create_token(path).token for path in ("/", "/a/sub")]
        assert project(admin, "/a").directories == 2
    with HttpNameNode(cluster.url, token=tokens[0]) as writer, HttpNameNode(cluster.url, token=tokens[1]) as scoped:
        for change in (writer.create_project, writer.remove_project, writer.remove_quota):
            with fails(errno.EACCES):
                change("/a")
        with fails(errno.EACCES):
            writer.set_quota("/a", 200)
        with fails(errno.EEXIST):
            writer.mkdir_project("/a", 200)
        with fails(errno.EINVAL, "nest"):
            scoped.mkdir_project("/a/sub/escape", 200)
        with fails(errno.EACCES):
            scoped.mkdir_project("/c", 200)
        assert writer.mkdir_project("/c", 200).max_bytes == 200
        assert [one.path for one in scoped.projects()] == ["/a"]
        with fails(errno.EACCES):
            scoped.projects("/b")
        writer.tee("/b/full", bytes(100))
        wait_until(lambda: "quota_nearly_full" in str(writer.status().health.findings), "the finding appears")
        assert "quota" not in str(scoped.status().health.findings)
