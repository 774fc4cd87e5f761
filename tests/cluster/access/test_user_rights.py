"""Tokens, S3 keys, share links and event streams follow the current rights of their user."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
import requests

from dfs import HttpNameNode
from dfslib.client.retrying import Timing
from dfslib.security.access_tokens import READ_LASTS_S
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.plain_http import address_of, call
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.s3_gateway import Bucket, running_gateway
from tests.cluster.harness.webdav_gateway import Dav, running_webdav
from tests.deadline import DEADLINE_S


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> str:
    return make_admin(cluster)


@pytest.fixture(scope="module")
def dfs(cluster: Cluster, admin: str) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url, token=admin) as client:
        yield client


@dataclass
class Member:
    """A user in a group of the same name, whose team folder is a bucket with the file `file`."""

    name: str
    token: str
    dfs: HttpNameNode

    @property
    def home(self) -> str:
        return f"/home/{self.name}"

    @property
    def team(self) -> str:
        return f"/buckets/{self.name}"

    def status(self, path: str, method: str = "HEAD") -> int:
        return call(self.dfs.url, method, f"/fs{path}", Authorization=f"Bearer {self.token}").status

    def names(self, path: str) -> list[str]:
        return [entry.name for entry in self.dfs.ls(path)]


@pytest.fixture
def ann(cluster: Cluster, dfs: HttpNameNode) -> Iterator[Member]:
    name = f"ann{os.urandom(3).hex()}"
    dfs.add_group(name, directories=[f"/buckets/{name}"])
    dfs.add_user(name, groups=[name])
    dfs.write_bytes(f"/buckets/{name}/file", b"data")
    token = dfs.create_token(user=name).token
    with HttpNameNode(cluster.url, token=token) as client:
        yield Member(name, token, client)


def test_every_credential_follows_groups_and_disable(
    cluster: Cluster, dfs: HttpNameNode, admin: str, ann: Member
) -> None:
    link = ann.dfs.share(f"{ann.team}/file").url
    with running_gateway(cluster, DFS_TOKEN=admin) as s3, running_webdav(cluster, DFS_TOKEN=admin) as webdav:
        bucket = Bucket(s3, dfs.create_s3_key(user=ann.name), ann.name)

        def statuses() -> list[int]:
            return [
                ann.status(f"{ann.team}/file"),
                Dav(webdav.url, ann.team, ann.token).status("HEAD", "file"),
                bucket.raw("HEAD", "file").status,
                requests.head(link, timeout=DEADLINE_S).status_code,
            ]

        assert statuses() == [200] * 4
        dfs.set_user(ann.name, remove_groups=[ann.name])
        assert (statuses(), ann.names("/")) == ([403] * 4, ["home"])
        dfs.set_user(ann.name, add_groups=[ann.name])
        assert (statuses(), ann.names("/")) == ([200] * 4, ["buckets", "home"])
        dfs.disable_user(ann.name)
        assert statuses() == [401, 401, 403, 403]
        dfs.share(ann.team)  # this deletes the links that have ended for good
        dfs.enable_user(ann.name)
        assert statuses() == [200] * 4
        dfs.remove_user(ann.name)
        dfs.add_user(ann.name, groups=[ann.name], home=f"{ann.home}-new")
        assert statuses() == [401, 401, 403, 403]


def test_a_token_only_narrows_the_rights_of_its_user(cluster: Cluster, dfs: HttpNameNode, ann: Member) -> None:
    def login(token: str) -> tuple[str, list[str]]:
        body = call(cluster.url, "GET", "/login", Authorization=f"Bearer {token}").json()
        return body["token"]["rights"], body["directories"]

    assert login(ann.token) == ("rw", [ann.team, ann.home])
    assert login(dfs.create_token("/buckets", "ro", user=ann.name).token) == ("ro", [ann.team])
    for path, rights in (("/elsewhere", "rw"), (f"{ann.home}/missing", "rw"), ("/", "admin")):
        with pytest.raises(OSError, match=r"outside the directories|existing directory|not an admin"):
            dfs.create_token(path, rights, user=ann.name)
    assert not dfs.exists("/elsewhere")
    in_team = dfs.create_token(ann.team, user=ann.name).token
    dfs.set_user(ann.name, role="admin", groups=[])
    full = dfs.create_token(rights="admin", user=ann.name).token
    assert (login(full), login(ann.token), login(in_team)) == (("admin", ["/"]), ("rw", ["/"]), ("rw", [ann.team]))
    dfs.set_user(ann.name, role="member")
    assert (login(full), login(in_team)) == (("rw", [ann.home]), ("rw", []))
    with HttpNameNode(cluster.url, token=in_team) as client:
        assert client.ls("/") == []


def test_a_member_cannot_remove_or_replace_a_granted_directory(dfs: HttpNameNode, ann: Member) -> None:
    dfs.chmod("/buckets", 0o777)
    ann.dfs.mkdir(f"{ann.home}/new")
    for query in (f"{ann.team}?op=rename&to={ann.home}/team", f"{ann.home}/new?op=rename&to={ann.team}"):
        assert ann.status(query, "POST") == 403
    assert ann.status(f"{ann.team}?recursive=true", "DELETE") == 403
    ann.dfs.mv(f"{ann.team}/file", f"{ann.home}/file")
    ann.dfs.symlink(ann.home, f"{ann.team}/home")
    assert ann.dfs.read_bytes(f"{ann.team}/home/file") == b"data"


def test_a_grant_stays_with_its_path_and_needs_a_directory_there(
    cluster: Cluster, dfs: HttpNameNode, admin: str, ann: Member
) -> None:
    moved = f"{ann.team}-moved"
    dfs.mv(ann.team, moved)
    assert (ann.status(f"{moved}/file"), ann.status(f"{ann.team}/file"), ann.names("/buckets")) == (403, 404, [])
    dfs.symlink(moved, ann.team)
    assert (ann.status(f"{ann.team}/file"), ann.names("/buckets")) == (403, [])
    dfs.rm(ann.team)
    dfs.write_bytes(ann.team, b"not granted")
    assert (ann.status(ann.team), ann.names("/buckets")) == (403, [])
    with running_webdav(cluster, DFS_TOKEN=admin) as webdav:
        assert Dav(webdav.url, "/buckets", ann.token).status("GET", ann.name) == 403
    dfs.rm(ann.team)
    dfs.mv(moved, ann.team)
    assert ann.dfs.read_bytes(f"{ann.team}/file") == b"data"


def test_a_user_manages_the_links_of_all_own_tokens(cluster: Cluster, dfs: HttpNameNode, ann: Member) -> None:
    in_home, in_team = ann.dfs.share(ann.home), ann.dfs.share(ann.team)
    dfs.share(ann.team)
    with HttpNameNode(cluster.url, token=dfs.create_token(ann.home, user=ann.name).token) as other:
        assert [one.id for one in other.shares()] == [in_home.id]
        other.remove_share(in_home.id)
    assert [one.id for one in ann.dfs.shares()] == [in_team.id]


def test_a_member_learns_only_the_free_space(dfs: HttpNameNode, ann: Member) -> None:
    space = ann.dfs.df()
    assert (space.bytes, space.files, space.directories, space.used) == (0, 0, 0, 0)
    assert space.available > 0
    assert dfs.df().files > 0


def test_a_member_watches_what_the_member_may_list(cluster: Cluster, dfs: HttpNameNode, ann: Member) -> None:
    dfs.mkdir(f"{ann.team}/closed")
    dfs.chmod(f"{ann.team}/closed", 0o700)
    headers = {"Authorization": f"Bearer {ann.token}"}
    with requests.get(f"{cluster.url}events", headers=headers, stream=True, timeout=DEADLINE_S) as stream:
        lines = stream.iter_lines(1)

        def until(text: str) -> str:
            seen = ""
            while text not in seen:
                seen += next(lines).decode()
            return seen

        until("position")
        for path in (f"{ann.team}/closed/secret", "/secret", f"{ann.team}/shown"):
            dfs.touch(path)
        dfs.mv("/secret", f"{ann.home}/arrived")
        seen = until("arrived")
        assert "shown" in seen
        assert "secret" not in seen
        dfs.set_user(ann.name, groups=[])
        until("rights have changed")
        dfs.touch(f"{ann.team}/secret")
        dfs.touch(f"{ann.home}/last")
        assert "secret" not in until("last")
        dfs.disable_user(ann.name)
        assert not any(line.startswith(b"event") for line in lines)


def test_a_signed_url_lasts_five_minutes_at_most(cluster: Cluster, admin: str, ann: Member) -> None:
    url = address_of(cluster.url, f"/fs{ann.team}/file", Authorization=f"Bearer {admin}")
    end_s = int(url.partition("pass=")[2].partition(".")[0], 16) * 60
    assert READ_LASTS_S - DEADLINE_S < end_s - time.time() <= 300
    assert requests.get(url, timeout=DEADLINE_S).content == b"data"


def test_an_open_file_gets_a_new_url_with_the_current_rights(cluster: Cluster, dfs: HttpNameNode, ann: Member) -> None:
    data, ahead_s = os.urandom(3 << 20), 0
    dfs.write_bytes(f"{ann.team}/large", data)
    timing = Timing(clock=lambda: time.monotonic() + ahead_s)
    with (
        HttpNameNode(cluster.url, token=ann.token, timing=timing) as client,
        client.open(f"{ann.team}/large", "rb") as file,
    ):

        def read_at(offset: int) -> bytes:
            file.seek(offset)
            return file.read(10)

        assert read_at(2 << 20) == data[2 << 20 :][:10]
        ahead_s += READ_LASTS_S
        assert read_at(1 << 20) == data[1 << 20 :][:10]
        dfs.set_user(ann.name, groups=[])
        ahead_s += READ_LASTS_S
        with pytest.raises(PermissionError):
            read_at(0)
