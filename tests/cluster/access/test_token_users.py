"""Tokens of users: owners and modes hold for whoever shows one, whichever way he asks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from dfslib.client.transfers import TransferOptions
from dfslib.client.trees.remote_side import RemoteSide
from dfslib.model import FileType
from dfslib.wire.trees import Action, Change, Metadata
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import Cluster, MakeCluster


@pytest.fixture
def guarded(make_cluster: MakeCluster) -> Cluster:
    return make_cluster(2)


@pytest.fixture
def keeper(guarded: Cluster) -> Iterator[HttpNameNode]:
    """Has an admin token."""
    with administering(guarded) as dfs:
        yield dfs


@pytest.fixture
def ann(guarded: Cluster, keeper: HttpNameNode) -> Iterator[HttpNameNode]:
    """User 1000, who has /home/ann. /home/bob is somebody else's."""
    for name, uid in (("ann", 1000), ("bob", 1001)):
        keeper.mkdir(f"/home/{name}", parents=True, mode=0o700)
        keeper.chown(f"/home/{name}", uid, uid)
        keeper.write_bytes(f"/home/{name}/f", name.encode())
    keeper.write_bytes("/private", b"root's")
    keeper.chmod("/private", 0o600)
    with HttpNameNode(guarded.url, token=keeper.create_token(uid=1000).token) as dfs:
        yield dfs


def test_what_she_makes_is_hers(ann: HttpNameNode, keeper: HttpNameNode, tmp_path: Path) -> None:
    (tmp_path / "big").write_bytes(b"x" * 3_000_000)
    ann.put(tmp_path / "big", "/home/ann/big")
    ann.makedirs("/home/ann/a/b")
    ann.append("/home/ann/log", b"more")
    ann.cp("/home/ann/big", "/home/ann/a/copy")
    for path in ("big", "a", "a/b", "log", "a/copy"):
        info = keeper.stat(f"/home/ann/{path}")
        assert (info.uid, info.gid) == (1000, 1000), path
    assert ann.stat("/home/ann/big").uid == 1000
    ann.put(tmp_path / "big", "/home/ann/big")  # once more, with root's number
    assert keeper.stat("/home/ann/big").uid == 1000
    ann.rm("/home/ann/a", recursive=True)


def test_what_is_not_for_her_is_refused(ann: HttpNameNode, keeper: HttpNameNode, tmp_path: Path) -> None:
    assert ann.ls("/home")
    assert [entry.name for entry in ann.ls("/home/ann")] == ["f"]
    assert ann.read_bytes("/home/ann/f") == b"ann"
    keeper.mkdir("/home/bob/open", mode=0o777)
    attempts: dict[str, Callable[[], object]] = {
        "read": lambda: ann.read_bytes("/private"),
        "read below": lambda: ann.read_bytes("/home/bob/f"),
        "stat below": lambda: ann.stat("/home/bob/f"),
        "list": lambda: ann.ls("/home/bob"),
        "many": lambda: list(ann.read_many(["/home/ann/f", "/private"])),
        "write": lambda: ann.write_bytes("/private", b""),
        "make": lambda: ann.write_bytes("/new", b""),
        "make below": lambda: ann.write_bytes("/home/bob/open/new", b""),
        "remove": lambda: ann.rm("/private"),
        "remove all": lambda: ann.rm("/home", recursive=True),
        "move": lambda: ann.mv("/home/bob", "/home/ann/bob"),
        "copy": lambda: ann.cp("/private", "/home/ann/private"),
        "give away": lambda: ann.chown("/home/ann/f", 0, 0),
        "chmod": lambda: ann.chmod("/private", 0o666),
        "touch": lambda: ann.touch("/private"),
        "watch": lambda: next(iter(ann.watch("/"))),
        "backup": lambda: ann.backup(tmp_path / "backup"),
    }
    before = [(entry.name, entry.info.ctime_ns) for entry in keeper.ls("/")]
    for name, attempt in attempts.items():
        with pytest.raises(PermissionError):
            print(name, attempt())
    assert [(entry.name, entry.info.ctime_ns) for entry in keeper.ls("/")] == before


def test_attributes_are_read_by_who_may_read_the_file(ann: HttpNameNode, keeper: HttpNameNode) -> None:
    """xattr(7)"""
    for path in ("/private", "/home/ann/f"):
        for name in ("user.a", "trusted.a", "security.a"):
            keeper.setxattr(path, name, b"value")
    assert ann.listxattr("/private") == ["security.a"]
    assert ann.listxattr("/home/ann/f") == ["security.a", "user.a"]
    assert ann.getxattr("/home/ann/f", "user.a") == b"value"
    with pytest.raises(OSError, match="No data available"):
        ann.getxattr("/private", "user.a")


def test_an_archive_has_no_more_than_she_may_read(guarded: Cluster, keeper: HttpNameNode, ann: HttpNameNode) -> None:
    headers = {"Authorization": f"Bearer {keeper.create_token(uid=1000).token}"}
    there = requests.get(f"{guarded.url}fs/home/ann?archive=tar", headers=headers)
    assert there.ok
    assert b"ann" in there.content
    for path in ("/", "/home/bob"):
        try:
            found = requests.get(f"{guarded.url}fs{path}?archive=tar", headers=headers)
            assert not found.ok or b"bob" not in found.content.replace(b"home/bob", b"")
            assert b"root's" not in found.content
        except requests.RequestException:  # it ends where she may not read on
            pass


def test_an_archive_breaks_off_at_a_file_that_she_may_not_read(guarded: Cluster, keeper: HttpNameNode) -> None:
    keeper.mkdir("/open")
    keeper.write_bytes("/open/private", b"root's")
    keeper.chmod("/open/private", 0o600)

    def archive(token: str) -> bytes:
        return requests.get(f"{guarded.url}fs/open?archive=tar", headers={"Authorization": f"Bearer {token}"}).content

    assert b"root's" in archive(keeper.create_token().token)
    with pytest.raises(requests.RequestException):
        archive(keeper.create_token(uid=1000).token)


def test_conditions_tell_nothing_of_where_she_may_not_search(
    guarded: Cluster, keeper: HttpNameNode, ann: HttpNameNode
) -> None:
    """They are about what a link leads to, and the link is hers."""
    headers = {"Authorization": f"Bearer {keeper.create_token(uid=1000).token}", "If-Match": "*"}
    for name in ("f", "nothing"):
        ann.symlink(f"/home/bob/{name}", "/home/ann/link")
        assert requests.delete(f"{guarded.url}fs/home/ann/link", headers=headers).status_code == 403, name
        ann.rm("/home/ann/link")


def test_tree_copies_obey_the_tokens_user_and_scope(guarded: Cluster, ann: HttpNameNode, keeper: HttpNameNode) -> None:
    ann.tee("/home/ann/a/locked/mine", b"mine", parents=True)
    ann.chmod("/home/ann/a/locked", 0o555)
    keeper.tee("/home/ann/a/drop", b"secret", mode=0o622)
    for text in ("old", "new"):
        ann.write_text("/home/ann/a/locked/mine", text)
        errors: list[OSError] = []
        ann.copy_tree("/home/ann/a", "/home/ann/b", errors.append, archive=True)
        assert [type(error) for error in errors] == [PermissionError]
        assert (ann.read_text("/home/ann/b/locked/mine"), ann.stat("/home/ann/b/locked").mode) == (text, 0o555)
    assert not keeper.exists("/home/ann/b/drop")
    with HttpNameNode(guarded.url, token=keeper.create_token("/home/ann").token) as scoped:
        inside, outside = (RemoteSide(scoped.transport, path) for path in ("/home/ann/b", "/home/bob"))
        copy = [Change(Action.COPY, b"f", FileType.FILE, Metadata())]
        for target, source in ((inside, outside), (outside, RemoteSide(scoped.transport, "/home/ann"))):
            with pytest.raises(PermissionError):
                target.apply(copy, source)
        assert list(RemoteSide(scoped.transport, "/home").entries("")) == ["ann"]


@pytest.mark.parametrize("archive", [False, True])
def test_a_copy_that_loses_its_owner_is_counted_and_not_set_user_id(guarded, ann, keeper, archive):
    for name, uid, gid in (("bobs", 1001, 1001), ("teams", 1000, 50)):
        keeper.tee(f"/home/ann/a/{name}", b"program", parents=True)
        keeper.chown(f"/home/ann/a/{name}", uid, gid)
        keeper.chmod(f"/home/ann/a/{name}", 0o6755)
    keeper.chown("/home/ann/a", 1000, 1000)
    with HttpNameNode(guarded.url, token=keeper.create_token(uid=1000, groups=[50]).token) as member:
        summary = member.copy_within("/home/ann/a", "/home/ann/b", TransferOptions(archive=archive))
    copies = [(entry.info.uid, entry.info.gid, entry.info.mode) for entry in ann.ls("/home/ann/b")]
    assert copies == [(1000, 1000, 0o755), (1000, 50, 0o6755)]
    assert summary.owners_dropped == 1


@pytest.mark.parametrize("metadata", [Metadata(mtime_ns=1), Metadata(xattrs={b"trusted.a": None})])
def test_a_hard_link_in_a_batch_gives_no_rights_to_the_file(ann, keeper, metadata):
    keeper.tee("/home/ann/roots", b"x", mode=0o644)
    keeper.setxattr("/home/ann/roots", "trusted.a", b"1")
    link = Change(Action.LINK, b"link", FileType.FILE, Metadata(), b"roots")
    with pytest.raises(PermissionError):
        RemoteSide(ann.transport, "/home/ann").apply([link, Change(Action.SET, b"link", FileType.FILE, metadata)])


def test_signed_urls_serve_nothing_new_once_the_reader_has_lost_access(guarded, keeper):
    token = keeper.create_token("/team", uid=1000)
    keeper.write_bytes("/team/file", bytes(1 << 20))

    def signed(method, path):
        headers = {"Authorization": f"Bearer {token.token}"}
        answer = requests.request(method, guarded.url + path, headers=headers, allow_redirects=False, timeout=30)
        return answer.headers["Location"]

    tree = signed("GET", "fs/team?archive=tar")
    file_url = requests.get(
        f"{guarded.url}fs/team/file?redirect=false", headers={"Authorization": f"Bearer {token.token}"}, timeout=30
    ).json()["location"]
    batch = signed("POST", "batch")

    def statuses():
        answers = [requests.get(url, timeout=30) for url in (file_url, tree)]
        answers.append(requests.post(batch, json={"files": [{"path": "/team/file"}]}, timeout=30))
        return [answer.status_code for answer in answers]

    keeper.append("/team/file", b"later")
    assert requests.get(file_url, timeout=30).content.endswith(b"later")
    keeper.chmod("/team/file", 0o600)
    assert requests.get(file_url, timeout=30).status_code == 403
    keeper.chmod("/team/file", 0o644)
    keeper.rename("/team/file", "/moved")
    keeper.symlink("/moved", "/team/file")
    assert requests.get(file_url, timeout=30).status_code == 403
    keeper.rename("/moved", "/team/file")
    assert statuses() == [200, 200, 200]
    keeper.revoke_token(token.id)
    assert statuses() == [403, 403, 403]
