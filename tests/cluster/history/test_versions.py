"""Deletes and replacements are undone without a snapshot, through every interface that works by path."""

from __future__ import annotations

import errno
import os
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from dfslib.cli.main import main
from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.s3_gateway import Bucket, running_gateway
from tests.cluster.harness.webdav_gateway import Dav, running_webdav
from tests.cluster.history.test_history_api import Client

ODD = os.fsdecode(b"odd \xff&%41name")


@pytest.fixture(scope="module")
def token(cluster: Cluster):
    with HttpNameNode(cluster.url) as client:
        return client.create_token(rights="admin", name="boss").token


@pytest.fixture
def dfs(cluster, token):
    with HttpNameNode(cluster.url, token=token) as client:
        yield client
    assert "Traceback" not in cluster.logs()


@pytest.fixture
def top(dfs):
    dfs.mkdir(path := f"/t{os.urandom(4).hex()}")
    return path


@pytest.fixture
def client_for(cluster, dfs):
    made = []

    def make(*arguments, **options):
        made.append(HttpNameNode(cluster.url, token=dfs.create_token(*arguments, **options).token))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture
def command(cluster, token, capsys, monkeypatch):
    monkeypatch.setenv("DFS_URL", cluster.url)
    monkeypatch.setenv("DFS_TOKEN", token)

    def run(*words):
        assert main(list(words)) == 0
        return capsys.readouterr()

    return run


def put(dfs, path, data=b"data"):
    dfs.tee(path, data, parents=True)


def contents(dfs, path):
    return [dfs.cat(one.source) for one in dfs.history(path).versions]


def deleted(dfs, top):
    return [one.path.removeprefix(f"{top}/") for one in dfs.deleted(top).versions]


@pytest.mark.smoke
def test_undelete_returns_the_newest_content(dfs, top):
    large = os.urandom(3 << 20)
    put(dfs, path := f"{top}/{ODD}", b"old")
    dfs.create_snapshot(top, "v1")
    dfs.write_bytes(path, b"between")
    dfs.write_bytes(path, large)
    dfs.rm(path)
    found = dfs.history(path).versions
    assert [(one.snapshot[0], one.removal.reason) for one in found] == [
        ("@", "deleted"), ("@", "replaced"), ("v", "replaced"),
    ]  # fmt: skip
    assert {(one.removal.token_name, one.removal.address) for one in found} == {("boss", "127.0.0.1")}
    assert contents(dfs, path) == [large, b"between", b"old"]
    assert dfs.deleted(top).versions == found[:1]
    assert not dfs.undelete(path).may_be_older
    assert (dfs.cat(path), deleted(dfs, top)) == (large, [])
    assert not dfs.fsck().problems


def test_overwriting_by_a_restore_can_be_undone(dfs, top):
    put(dfs, path := f"{top}/f", b"one")
    dfs.write_bytes(path, b"two")
    first = dfs.history(path).versions[1].snapshot
    with pytest.raises(FileExistsError):
        dfs.undelete(path, snapshot=first)
    dfs.undelete(path, snapshot=first, force=True)
    assert contents(dfs, path) == [b"one", b"two", b"one"]
    assert dfs.history(path).versions[1].removal.reason == "replaced"
    dfs.undelete(path, force=True)
    assert dfs.cat(path) == b"two"


def test_a_time_selects_the_version_of_that_time(dfs, top):
    before = time.time()
    put(dfs, path := f"{top}/f", b"one")
    dfs.write_bytes(path, b"two")
    then = time.time()
    dfs.write_bytes(path, b"three")
    dfs.rm(path)
    dfs.undelete(path, at=then)
    assert dfs.cat(path) == b"two"
    with pytest.raises(FileNotFoundError):
        dfs.undelete(path, at=before, to=f"{top}/early")


def test_a_tree_comes_back_without_what_was_deleted_before(dfs, top):
    for name in ("junk", "a", "sub/deep/b", "sub/junk"):
        put(dfs, f"{top}/d/{name}", name.encode())
    dfs.mkdir(f"{top}/d/empty")
    dfs.ln(f"{top}/d/a", f"{top}/d/sub/link")
    dfs.symlink("../a", f"{top}/d/sub/symlink")
    dfs.setxattr(f"{top}/d/sub", "user.x", b"directory")
    dfs.setxattr(f"{top}/d/a", "user.x", b"file")
    dfs.chmod(f"{top}/d/sub", 0o750)
    dfs.rm(f"{top}/d/junk")
    dfs.rm(f"{top}/d/sub/junk")
    before = dfs.glob(f"{top}/d/**/*", recursive=True)
    dfs.rm(f"{top}/d", recursive=True)
    [listed] = dfs.deleted(top).versions
    assert (listed.contents.files, listed.contents.bytes, listed.contents.partial) == (4, 12, False)
    assert dfs.cat(f"{listed.source}/sub/symlink") == b"a"
    dfs.undelete(f"{top}/d")
    assert dfs.glob(f"{top}/d/**/*", recursive=True) == before
    assert dfs.stat(f"{top}/d/sub/link").ino == dfs.stat(f"{top}/d/a").ino
    assert [dfs.getxattr(f"{top}/d/{name}", "user.x") for name in ("sub", "a")] == [b"directory", b"file"]
    assert (dfs.stat(f"{top}/d/sub").mode, dfs.readlink(f"{top}/d/sub/symlink")) == (0o750, "../a")
    assert deleted(dfs, top) == ["d/junk", "d/sub/junk"]
    dfs.undelete(top)
    assert dfs.cat(f"{top}/d/sub/junk") == b"sub/junk"


def test_a_file_of_a_removed_tree_comes_back_with_its_parents(dfs, top):
    put(dfs, f"{top}/private/sub/f")
    put(dfs, f"{top}/private/other")
    dfs.chown(f"{top}/private", 7, 8)
    dfs.chmod(f"{top}/private", 0o700)
    dfs.rm(f"{top}/private", recursive=True)
    label = dfs.deleted(top).versions[0].snapshot
    dfs.undelete(f"{top}/private/sub/f")
    parent = dfs.stat(f"{top}/private")
    assert (parent.mode, parent.uid, deleted(dfs, top)) == (0o700, 7, ["private/other"])
    assert dfs.undelete(f"{top}/private/other", snapshot=label).restored == 1


@pytest.mark.parametrize("label", ["@", "@0", "@01", "@1", "@x", "@-1", f"@{1 << 40}", "@" + "9" * 300])
def test_a_wrong_label_restores_nothing(dfs, top, label):
    put(dfs, f"{top}/f")
    dfs.rm(f"{top}/f")
    with pytest.raises(FileNotFoundError):
        dfs.undelete(f"{top}/f", snapshot=label)
    assert not dfs.exists(f"{top}/.snapshots/{label[:200]}")


def test_versions_are_read_only_and_belong_to_their_path(dfs, top):
    for name in "fg":
        put(dfs, f"{top}/{name}")
        dfs.rm(f"{top}/{name}")
    version = dfs.history(f"{top}/f").versions[0]
    for change in (dfs.rm, lambda path: dfs.write_bytes(path, b"x"), lambda path: dfs.chmod(path, 0o777)):
        with pytest.raises(OSError, match="ead-only"):
            change(version.source)
    with pytest.raises(FileNotFoundError):
        dfs.undelete(f"{top}/g", snapshot=version.snapshot)


def test_history_follows_a_renamed_directory(dfs, top, client_for):
    tenant = client_for(top)
    put(dfs, f"{top}/draft/edited", b"one")
    put(dfs, f"{top}/draft/gone", large := os.urandom(1 << 20))
    dfs.create_snapshot(top, "v1")
    dfs.append(f"{top}/draft/edited", b" two")
    dfs.rm(f"{top}/draft/gone")
    dfs.rename(f"{top}/draft", f"{top}/final")
    assert contents(tenant, f"{top}/final/edited") == [b"one two", b"one"]
    assert deleted(tenant, top) == ["final/gone"]
    assert deleted(tenant, f"{top}/final") == ["gone"]
    assert contents(tenant, f"{top}/final/gone") == [large]
    tenant.undelete(f"{top}/final/gone")
    tenant.undelete(f"{top}/final/edited", snapshot="v1", force=True)
    assert [dfs.cat(f"{top}/final/{name}") for name in ("gone", "edited")] == [large, b"one"]
    assert not dfs.exists(f"{top}/draft")


def test_a_parent_lists_what_only_a_subdirectorys_snapshot_has(dfs, top, command):
    put(dfs, f"{top}/sub/draft/f")
    put(dfs, f"{top}/outside")
    dfs.create_snapshot(f"{top}/sub", "v1")
    dfs.set_auto_snapshots(False)
    try:
        dfs.rename(f"{top}/sub/draft", f"{top}/sub/final")
        dfs.rm(f"{top}/sub/final/f")
        dfs.rm(f"{top}/outside")
    finally:
        dfs.set_auto_snapshots(True)
    found = [(one.path, one.removal) for one in dfs.deleted(top).versions if one.snapshot == "v1"]
    assert found == [(f"{top}/sub/final/f", None)]
    assert "may not be the latest" in command("undelete", top).err
    assert dfs.cat(f"{top}/sub/final/f") == b"data"


def test_a_file_that_was_renamed_and_deleted_is_listed_once(dfs, top):
    put(dfs, f"{top}/old")
    dfs.create_snapshot(top, "v1")
    dfs.rename(f"{top}/old", f"{top}/new")
    dfs.rm(f"{top}/new")
    assert deleted(dfs, top) == ["new"]


@pytest.mark.parametrize("are_kept", [True, False])
def test_deleted_entries_are_paged(dfs, top, cluster, token, are_kept):
    names = sorted(["a", "b/a", "b/b/c", "b.", f"b/{ODD}", "c", "d/e"], key=lambda name: os.fsencode(name).split(b"/"))
    for name in names:
        put(dfs, f"{top}/{name}")
    dfs.create_snapshot(top, "v1")
    put(dfs, f"{top}/b/a", b"newer")
    for index, name in enumerate(names):
        dfs.set_auto_snapshots(are_kept or index == 3)
        dfs.rm(f"{top}/{name}")
    dfs.set_auto_snapshots(True)
    for limit in (1, 2, 7):
        pages = [dfs.deleted(top, limit=limit)]
        while pages[-1].more:
            pages.append(dfs.deleted(top, limit=limit, after=pages[-1].after))
        assert [one.path for page in pages for one in page.versions] == [f"{top}/{name}" for name in names]
        assert len(pages) == -(-len(names) // limit)
    http = Client(cluster.url, token)
    assert {http.error("GET", f"/history{top}", op="deleted", limit=limit) for limit in (0, 10_001, "x")} == {"EINVAL"}
    assert http.error("GET", f"/history{top}", limit=1) == "EINVAL"


def test_a_tenant_sees_only_what_was_in_its_scope(dfs, top, client_for):
    for name in ("mine/f", "theirs/moved/secret", "theirs/removed/secret", "theirs/g"):
        put(dfs, f"{top}/{name}")
    dfs.create_snapshot(top, "v1")
    for name in ("mine/f", "theirs/moved/secret", "theirs/removed/secret", "theirs/g"):
        dfs.rm(f"{top}/{name}")
    for name in ("moved", "removed"):
        dfs.rename(f"{top}/theirs/{name}", f"{top}/mine/{name}")
    dfs.rmdir(f"{top}/mine/removed")
    tenant = client_for(f"{top}/mine")
    assert deleted(dfs, f"{top}/mine") == ["f", "moved/secret", "removed"]
    assert deleted(tenant, f"{top}/mine") == ["f", "removed"]
    assert tenant.deleted(f"{top}/mine", limit=1).after == "f"
    assert tenant.ls(tenant.history(f"{top}/mine/removed").versions[0].source) == []
    dfs.delete_snapshot(top, "v1")
    for path in (f"{top}/mine/moved/secret", f"{top}/mine/removed/secret", f"{top}/theirs/g"):
        version = dfs.history(path).versions[0]
        with pytest.raises(PermissionError):
            tenant.cat(version.source)
        with pytest.raises((FileNotFoundError, PermissionError)):
            tenant.undelete(path, snapshot=version.snapshot, to=f"{top}/mine/copy")
        for directory in ("mine", "mine/moved"):
            assert not tenant.exists(f"{top}/{directory}/.snapshots/{version.snapshot}")
    with pytest.raises(PermissionError):
        tenant.undelete(f"{top}/mine/f", to=f"{top}/theirs/f")
    with pytest.raises(PermissionError):
        client_for(f"{top}/mine", "ro").undelete(f"{top}/mine/f")
    assert tenant.undelete(f"{top}/mine").restored == 2
    assert tenant.ls(f"{top}/mine/removed") == tenant.ls(f"{top}/mine/moved") == []


def test_a_user_needs_the_permissions_of_then(dfs, top, client_for):
    for name in ("opened/sub/secret", "own/theirs", "own/mine", "unlisted/f"):
        put(dfs, f"{top}/{name}")
    dfs.chmod(f"{top}/opened", 0o700)
    dfs.chmod(f"{top}/unlisted", 0o711)
    dfs.chmod(f"{top}/own/theirs", 0o600)
    dfs.chown(f"{top}/own", 7, 7)
    for name in ("opened/sub/secret", "own/theirs", "own/mine", "unlisted/f"):
        dfs.rm(f"{top}/{name}")
    dfs.chmod(f"{top}/opened", 0o777)
    dfs.chmod(f"{top}/unlisted", 0o755)
    user = client_for(uid=7)
    assert deleted(user, top) == ["own/mine", "own/theirs"]
    with pytest.raises(FileNotFoundError):
        user.history(f"{top}/opened/sub/secret")
    for name in ("opened/sub/secret", "own/theirs"):
        with pytest.raises(PermissionError):
            user.cat(dfs.history(f"{top}/{name}").versions[0].source)
    with pytest.raises(PermissionError):
        user.undelete(f"{top}/own/theirs")
    user.undelete(f"{top}/own/mine")
    user.rm(f"{top}/own/mine")
    assert user.history(f"{top}/own/mine").versions[0].removal.uid == 7


def test_a_restore_obeys_the_quota_and_brings_a_project_back(dfs, top):
    dfs.mkdir_project(project := f"{top}/p", 3 << 20)
    put(dfs, f"{project}/old", os.urandom(2 << 20))
    dfs.rm(f"{project}/old")
    put(dfs, f"{project}/new", os.urandom(2 << 20))
    with pytest.raises(OSError, match="uota") as refused:
        dfs.undelete(f"{project}/old")
    assert refused.value.errno == errno.EDQUOT
    dfs.rm(project, recursive=True)
    dfs.undelete(project)
    assert ([one.name for one in dfs.ls(project)], dfs.project_of(project).max_bytes) == (["new"], 3 << 20)


def test_a_removed_tree_stays_whole_when_its_parent_moves_to_another_project(dfs, top):
    dfs.mkdir_project(project := f"{top}/p")
    put(dfs, f"{top}/moved/removed/sub/f")
    dfs.rm(f"{top}/moved/removed", recursive=True)
    assert deleted(dfs, top) == ["moved/removed"]
    dfs.rename(f"{top}/moved", f"{project}/moved")
    assert deleted(dfs, project) == ["moved/removed"]
    dfs.undelete(f"{project}/moved/removed")
    assert dfs.cat(f"{project}/moved/removed/sub/f") == b"data"


def test_a_purge_right_after_a_move_to_another_project_finds_the_versions(dfs, top):
    dfs.mkdir_project(project := f"{top}/p")
    put(dfs, f"{top}/moved/sub/secret")
    dfs.rm(f"{top}/moved/sub/secret")
    dfs.rename(f"{top}/moved", f"{project}/moved")
    assert dfs.purge(f"{project}/moved/sub/secret") == 1


def test_a_purge_removes_versions_under_all_names(dfs, top):
    for name in ("secret", "d/sub/f", "other"):
        put(dfs, f"{top}/{name}", b"one")
        put(dfs, f"{top}/{name}", b"two")
    dfs.ln(f"{top}/secret", f"{top}/link")
    dfs.create_snapshot(top, "v1")
    for name in ("link", "secret", "d", "other"):
        dfs.rm(f"{top}/{name}", recursive=True)
    sources = [one.source for name in ("secret", "link", "d/sub/f") for one in dfs.history(f"{top}/{name}").versions]
    assert (dfs.purge(f"{top}/secret"), dfs.purge(f"{top}/d")) == (2, 2)
    assert not any(map(dfs.exists, sources))
    assert dfs.ls(f"{top}/.snapshots/v1/d/sub") == []
    assert [one.path for one in dfs.deleted(top).versions if one.removal] == [f"{top}/other"]
    assert dfs.purge(top) == 2
    assert not any(one.removal or one.info.is_file for one in dfs.deleted(top).versions)
    assert not dfs.fsck().problems


def test_a_restore_names_a_hard_link_whose_file_has_changed(dfs, top):
    put(dfs, f"{top}/outside")
    put(dfs, link := f"{top}/d/link", b"older")
    put(dfs, f"{top}/d/other")
    dfs.rm(link)
    dfs.ln(f"{top}/outside", link)
    dfs.setxattr(link, "user.x", b"then")
    dfs.rm(f"{top}/d", recursive=True)
    source = dfs.history(link).versions[0].source
    dfs.setxattr(f"{top}/outside", "user.x", b"a secret")
    assert (dfs.cat(source), dfs.getxattr(source, "user.x")) == (b"data", b"then")
    dfs.append(f"{top}/outside", b" and a secret")
    with pytest.raises(OSError, match="another hard link"):
        dfs.cat(source)
    assert dfs.undelete(f"{top}/d").missing == (link,)
    assert dfs.undelete(link).may_be_older


def test_undelete_of_a_live_directory_names_a_hard_link_whose_file_has_changed(dfs, top):
    put(dfs, f"{top}/file")
    dfs.ln(f"{top}/file", link := f"{top}/link")
    dfs.rm(link)
    dfs.append(f"{top}/file", b"more")
    assert dfs.deleted(top).as_json() == {"versions": [], "more": False, "missing": [link]}
    assert dfs.undelete(top).missing == (link,)
    assert dfs.undelete(top, to=f"{top}/copy").missing == (f"{top}/copy/link",)


def test_a_truncation_is_undone_and_purged_through_any_name(dfs, top):
    for name in ("kept", "purged", "renamed"):
        put(dfs, f"{top}/{name}", b"old")
        dfs.ln(f"{top}/{name}", f"{top}/{name} link")
        dfs.truncate(f"{top}/{name} link", 0)
        assert contents(dfs, f"{top}/{name}") == contents(dfs, f"{top}/{name} link") == [b"", b"old"]
    dfs.undelete(f"{top}/kept link", force=True)
    assert dfs.cat(f"{top}/kept link") == b"old"
    dfs.rename(f"{top}/renamed", f"{top}/new name")
    for name in ("purged link", "new name"):
        dfs.rm(f"{top}/{name}")
        assert dfs.purge(f"{top}/{name}") >= 1
    assert contents(dfs, f"{top}/purged") == contents(dfs, f"{top}/renamed link") == [b""]
    with pytest.raises(FileNotFoundError):
        dfs.history(f"{top}/renamed")
    assert not dfs.fsck().problems


@pytest.mark.slow
def test_versions_are_found_through_any_number_of_removed_directories(make_cluster):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as dfs, running_gateway(cluster) as gateway:
        bucket = Bucket.create(gateway, dfs.create_s3_key())
        for number in range(1100):  # each delete removes the prefix
            bucket.put(f"inbox/{number}", b"%d" % number)
            bucket.delete_object(Key=f"inbox/{number}")
        inbox = f"{bucket.path}/inbox"
        dfs.undelete(f"{inbox}/0")
        assert (dfs.cat(f"{inbox}/0"), len(deleted(dfs, inbox))) == (b"0", 1099)
        secret = dfs.history(f"{inbox}/1").versions[0].source
        assert (dfs.purge(f"{inbox}/1"), dfs.exists(secret)) == (1, False)
        assert (dfs.purge(inbox), deleted(dfs, inbox)) == (1099, [])


def test_commands_show_when_and_by_whom(dfs, top, command):
    put(dfs, f"{top}/d/f", b"12345")
    command("put", "--text", "new", f"{top}/d/f")
    _, live, old = command("history", f"{top}/d/f").out.splitlines()
    assert "(live)" in live
    assert " replaced boss from 127.0.0.1 " in old
    assert command("cat", old.split()[-1]).out == "12345"
    command("rm", "-r", f"{top}/d")
    row = command("undelete", "--list", top).out.splitlines()[1].split()
    assert (row[2:4], row[5:]) == (["deleted", "3"], ["boss", "from", "127.0.0.1", f"{top}/d"])
    done = command("undelete", f"{top}/d", "--snapshot", row[4])
    assert (done.out, done.err) == (f"restored 2 entries from {row[4]} to {top}/d\n", "")


def test_s3_objects_and_buckets_come_back(make_cluster):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as dfs, running_gateway(cluster) as gateway:
        bucket = Bucket.create(gateway, dfs.create_s3_key(name="app"))
        bucket.put("a/b/one", b"old")
        bucket.put("a/b/one", b"one", ChecksumAlgorithm="SHA256", Metadata={"k": "v"})
        upload = bucket.begin("a/two")
        bucket.complete(upload, [bucket.part(upload, 1, b"two")])
        rules = [{"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.org"]}]
        bucket.put_bucket_cors(CORSConfiguration={"CORSRules": rules})

        def described():
            heads = [bucket.head_object(Key=key, ChecksumMode="ENABLED") for key in bucket.listed()]
            return [(one["ETag"], one.get("ChecksumSHA256"), one["Metadata"]) for one in heads]

        def empty():
            for key in bucket.listed():
                bucket.delete_object(Key=key)

        before = described()
        empty()
        assert contents(dfs, f"{bucket.path}/a/b/one") == [b"one", b"old"]
        assert [one.removal.token_name for one in dfs.deleted(bucket.path).versions] == ["app"]
        dfs.undelete(bucket.path)
        assert (described(), len(before)) == (before, 2)
        empty()
        bucket.delete_bucket()
        dfs.undelete(bucket.path)
        assert (described(), bucket.get_bucket_cors()["CORSRules"]) == (before, rules)


def test_webdav_deletes_and_overwrites_are_undone(make_cluster):
    cluster, top = make_cluster(1), "/team"
    with running_webdav(cluster) as gateway, HttpNameNode(cluster.url) as anonymous, ExitStack() as stack:
        token = anonymous.create_token(rights="admin", name="ann").token
        dav, dfs = Dav(gateway.url, top, token), stack.enter_context(HttpNameNode(cluster.url, token=token))
        dfs.mkdir(top)
        assert dav.status("MKCOL", "d") == 201
        for text in (b"one", b"two"):
            dav.put("d/f", text)
        dav.put("saved", b"three")
        assert dav.transfer("MOVE", "saved", "d/f") == 204
        assert dav.status("DELETE", "d") == 204
        assert contents(dfs, f"{top}/d/f") == [b"three", b"two", b"one"]
        assert [(one.path, one.removal.token_name) for one in dfs.deleted(top).versions] == [(f"{top}/d", "ann")]
        dfs.undelete(f"{top}/d")
        assert dav.get("d/f") == b"three"


def test_a_version_names_the_user_and_the_address_behind_a_gateway(make_cluster):
    def delete_from_elsewhere(url, **headers):
        parts = urlsplit(url)
        with closing(HTTPConnection(parts.netloc, source_address=("127.0.0.2", 0))) as connection:
            connection.request("DELETE", url.partition(parts.netloc)[2], headers=headers)
            assert connection.getresponse().status == 204

    cluster = make_cluster(1)
    with running_gateway(cluster) as s3, running_webdav(cluster) as webdav, HttpNameNode(cluster.url) as dfs:
        dfs.add_user("ann", role="admin")
        bucket = Bucket.create(s3, dfs.create_s3_key(user="ann"))
        for key in ("s3", "webdav"):
            bucket.put(key, b"data")
        delete_from_elsewhere(bucket.s3.generate_presigned_url("delete_object", {"Bucket": bucket.name, "Key": "s3"}))
        token = dfs.create_token(user="ann").token
        delete_from_elsewhere(f"{webdav.url}{bucket.path}/webdav", Authorization=f"Bearer {token}")
        removals = [one.removal for one in dfs.deleted(bucket.path).versions]
        assert [(one.user, one.address) for one in removals] == [("ann", "127.0.0.2")] * 2
