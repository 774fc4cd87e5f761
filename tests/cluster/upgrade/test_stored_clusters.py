"""This build opens the folders, databases and backups that earlier builds wrote (tests/fixtures/README.md)."""

from __future__ import annotations

import errno
import os
import shutil
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import requests

from dfslib.migrations.format_7_log import OLD_FILES
from dfslib.namenode.store.lmdb_file import reading
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.s3_gateway import Bucket, error_of
from tests.deadline import DEADLINE_S
from tests.faults import wall_clock
from tests.fixtures.stored import ENDINGS, RECIPES, describe_object, unpacked

QUICK = {("format1", "killed"), ("format6", "killed"), ("format6-raft", "killed")}
WITH_BACKUP = [name for name in RECIPES if name != "format1"]
GROUPS = [name for name in RECIPES if RECIPES[name].log != "single"]
ON_A_DATABASE = [name for name in GROUPS if RECIPES[name].log != "raft"]
WITH_SERVICES = [name for name in RECIPES if RECIPES[name].format >= 10]
NEW_FILES = {"/new/small": b"small", "/new/large": bytes(range(256)) * 400}


def stored(names=RECIPES, endings=ENDINGS, *, quick=(), uses_database=True):
    """Parametrize a test with stored clusters and their endings. `make test` runs the cases in `quick`."""

    def marks(name, ending):
        if uses_database and RECIPES[name].log in ("redis", "postgres"):
            return pytest.mark.database
        return pytest.mark.smoke if (name, ending) in quick else ()

    cases = [pytest.param(name, ending, marks=marks(name, ending)) for name in names for ending in endings]
    return pytest.mark.parametrize(("name", "ending"), cases)


def write_new_files(cluster):
    with cluster.client() as dfs:
        dfs.mkdir("/new")
        for path, data in NEW_FILES.items():
            dfs.tee(path, data)
        dfs.copy("/docs/medium", "/new/extended")  # shares the old blocks
        dfs.append("/new/extended", b"more")


def check_new_files(cluster):
    with cluster.client() as dfs:
        assert {path: dfs.cat(path) for path in NEW_FILES} == NEW_FILES
        assert dfs.cat("/new/extended") == dfs.cat("/docs/medium") + b"more"


def check_access_rules(cluster):
    """Tokens and immutable files, in the clusters that have them."""
    tokens = cluster.manifest["tokens"]
    if not tokens:
        return
    with cluster.client() as admin, pytest.raises(PermissionError, match="immutable"):
        admin.rm("/later/immutable")
    with cluster.client(tokens["reader"]) as reader:
        assert len(reader.cat("/docs/medium")) == 100_000
        with pytest.raises(PermissionError):
            reader.tee("/docs/new", b"")
    for token in ("", tokens["revoked"]):
        with cluster.client(token) as stranger, pytest.raises(PermissionError):
            stranger.ls("/")


@stored(quick=QUICK)
def test_opens_whole_accepts_writes_and_survives_a_kill(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path) as cluster:
        cluster.start()
        assert cluster.differences() == []
        assert not any("metadata restored" in namenode.log.read_text() for namenode in cluster.namenodes)
        check_access_rules(cluster)
        cluster.wait_healthy()
        write_new_files(cluster)
        if len(cluster.namenodes) > 1:
            cluster.wait_all_ready()
        cluster.kill()
        assert [path for old in OLD_FILES for path in tmp_path.glob(f"namenode*/{old}")] == []

        cluster.start()
        assert cluster.differences() == []
        check_new_files(cluster)
        check_access_rules(cluster)
        cluster.wait_healthy()
        assert not list(tmp_path.glob("namenode*/damaged-*"))
        assert not list(tmp_path.glob("data*/quarantine/*"))


def last_commit(folder, *, with_log):
    with reading(folder, with_log=with_log) as txn:
        return txn.number


@pytest.mark.parametrize("name", ["format6", "format7"])
@pytest.mark.parametrize("lost", [None, "recent", "commits.wal", "data.mdb"])
def test_commits_that_only_the_old_log_files_have_are_kept(name, lost, tmp_path):
    """No standby has them, and one of the namenode's files is lost too."""
    folder = tmp_path / "namenode1"
    with unpacked(name, "killed", tmp_path) as cluster:
        assert last_commit(folder, with_log=False) < last_commit(folder, with_log=True)
        for path in tmp_path.glob("data*/log/*"):
            path.unlink()
        if lost == "recent":
            shutil.rmtree(folder / lost)
        elif lost:
            (folder / lost).write_bytes(bytes(8192))
        cluster.start()
        assert cluster.differences() == []
        write_new_files(cluster)
        cluster.wait_healthy()


def test_commits_that_only_the_log_of_format_8_has_are_kept(tmp_path):
    folder = tmp_path / "namenode1"
    with unpacked("format8", "killed", tmp_path) as cluster:
        assert last_commit(folder, with_log=False) < last_commit(folder, with_log=True)
        for path in tmp_path.glob("data*/log/*"):
            path.unlink()
        cluster.start()
        assert cluster.differences() == []
        cluster.wait_healthy()


def test_acls_are_inherited_and_extent_pages_changed_after_the_migration(tmp_path):
    with unpacked("format8", "stopped", tmp_path) as cluster:
        paths = cluster.manifest["paths"]
        with reading(tmp_path / "namenode1", with_log=True) as txn:
            prefix = b"e" + int(paths["/many-extents"]["inode"]).to_bytes(8, "big")
            assert len(list(txn.scan(prefix, prefix + b"\xff"))) > 2
        cluster.start()
        assert cluster.call("PUT", "/fs/team/new", b"new").status == 201
        assert cluster.attributes("/team/new")["xattrs"] == paths["/team/inherited"]["xattrs"] != {}

        before = cluster.read("/many-extents")
        assert cluster.call("POST", "/fs/many-extents?op=truncate&size=2000025", b"").status < 300
        assert cluster.call("POST", "/fs/many-extents?op=append", b"end").status < 300
        assert cluster.read("/many-extents") == before[:2_000_025] + b"end"
        cluster.wait_healthy()


@stored([name for name in RECIPES if RECIPES[name].format >= 9], quick={("format9", "killed")})
def test_snapshots_deleted_files_and_quotas_work_after_the_migration(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path) as cluster:
        cluster.start()
        history, expected = cluster.history(), cluster.manifest["history"]
        del history["snapshots"][len(expected["snapshots"]) :]  # a periodic snapshot may be due at the start
        assert history == expected
        assert {one[3] for one in history["snapshots"]} >= {"named", "auto", "delete"}
        assert {"/project/deleted", "/project/tree"} <= set(history["deleted"])
        with cluster.client() as dfs:
            with pytest.raises(OSError, match="quota") as refused:
                dfs.tee("/project/too-large", bytes(1_000_000))
            assert refused.value.errno == errno.EDQUOT
            dfs.undelete("/project")
            for path in ("deleted", "tree/small"):
                assert dfs.cat(f"/project/{path}") == dfs.cat(f"/project/.snapshots/of-project/{path}")
            assert cluster.differences() == []

            dfs.delete_snapshot("/", "of-root")
            dfs.rollback("/project", "of-project")
            assert dfs.cat("/project/edited") == dfs.cat("/project/.snapshots/of-project/edited")
        cluster.wait_healthy()


def bucket(cluster, gateway, name, key):
    access_key, secret_key = cluster.manifest["s3"]["keys"][key]
    return Bucket(gateway, SimpleNamespace(access_key=access_key, secret_key=secret_key), name)


def check_s3(cluster):
    objects = cluster.manifest["s3"]["objects"]
    with cluster.gateway() as gateway:  # without a token: the cluster has admitted it before
        reader = bucket(cluster, gateway, "photos", "reader")
        assert {key: describe_object(reader, key) for key in reader.listed()} == objects
        assert reader.get("in-parts") == cluster.read("/buckets/photos/in-parts")
        assert error_of(reader.put_object, Key="new") == (403, "AccessDenied")
        assert error_of(bucket(cluster, gateway, "linked", "reader").list_objects_v2) == (403, "AccessDenied")
        assert "index.html" in bucket(cluster, gateway, "site", "reader").listed()  # it is public
        assert error_of(bucket(cluster, gateway, "site", "revoked").list_objects_v2) == (403, "InvalidAccessKeyId")
        assert bucket(cluster, gateway, "linked", "writer").listed() == ["large", "medium"]

        public = call(gateway.url, "GET", "/site/index.html", Origin="http://example.com")
        assert public.body == cluster.read("/buckets/site/index.html")
        assert public.headers["access-control-allow-origin"] == "*"
        assert call(gateway.url, "GET", "/photos/plain").status == 403

        writer = bucket(cluster, gateway, "photos", "writer")
        writer.put("plain", b"replaced", IfMatch=objects["plain"]["ETag"])
        writer.delete_object(Key="2026/cat.jpg")
        assert writer.get("plain") == b"replaced"
        assert cluster.attributes("/buckets/photos/2026") == {}


def check_share_links(cluster):
    links = {name: cluster.url + path for name, path in cluster.manifest["links"].items()}
    assert requests.get(links["file"], timeout=DEADLINE_S).content == cluster.read("/docs/medium")
    assert requests.get(f"{links['directory']}07", timeout=DEADLINE_S).content == cluster.read("/packed/07")
    assert requests.get(links["removed"], timeout=DEADLINE_S).status_code == 403
    # The drop box has received 600 of its 1,000 bytes.
    assert requests.put(f"{links['upload']}too-large", bytes(401), timeout=DEADLINE_S).status_code == 413
    assert requests.put(f"{links['upload']}fits", bytes(400), timeout=DEADLINE_S).ok
    assert cluster.read("/inbox/fits") == bytes(400)


def check_stripes(cluster):
    """Ends with a datanode killed."""
    with cluster.client() as dfs:
        wait_until(lambda: dfs.erasure_status().counted, "the stripes are counted", pause_s=0.2)
        status = dfs.erasure_status()
        assert [(policy.path, policy.scheme) for policy in status.policies] == [("/archive", "2+1")]
        assert (status.stripes, status.degraded_stripes) == (1, 0)
        assert [(one.path, one.monthly) for one in dfs.snapshot_schedules().schedules] == [("/archive", 12)]
        cold = dfs.cat("/archive/cold")
        dfs.append("/archive/copy", b"more")
        cluster.wait_healthy()
        cluster.datanodes[0].kill()
        cluster.wait_serving(datanodes=2)
        assert dfs.cat("/archive/copy") == cold + b"more"


@stored(WITH_SERVICES)
def test_s3_share_links_and_stripes_work_after_the_migration(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path) as cluster:
        cluster.start()
        check_s3(cluster)
        check_share_links(cluster)
        check_stripes(cluster)


@pytest.mark.skipif(not wall_clock.AVAILABLE, reason="not installed: libfaketime")
@stored(["format10"], ["killed"])
def test_a_multipart_upload_is_completed_after_the_migration(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path) as cluster:
        s3 = cluster.manifest["s3"]
        for server in cluster.servers:  # an upload expires after a week
            wall_clock.WallClock(server, tmp_path).set(min(0, s3["uploaded_s"] + 600 - int(time.time())))
        cluster.start()
        with cluster.gateway() as gateway:
            photos = bucket(cluster, gateway, "photos", "writer")
            assert [one["Key"] for one in photos.list_multipart_uploads()["Uploads"]] == ["unfinished"]
            photos.complete(s3["upload"], s3["parts"])
            assert photos.get("unfinished") == b"the only part"
            assert photos.head_object(Key="unfinished")["ContentType"] == "text/plain"
        cluster.wait_healthy()


@pytest.mark.skipif(os.geteuid() != 0 or not Path("/dev/fuse").exists(), reason="needs root and /dev/fuse")
@stored(WITH_SERVICES, ["killed"])
def test_volumes_keep_their_options_after_the_migration(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path) as cluster:
        cluster.start()
        for host in ("host", "new-host"):
            with cluster.volume_plugin(tmp_path / host) as request:
                found = {one["Name"]: one["Status"]["subdir"] for one in request("List")["Volumes"]}
                assert found == {
                    "plain": "/volumes/plain",
                    "never-mounted": "/volumes/never-mounted",
                    "sized": "/volumes/sized",
                    "elsewhere": "/docs",
                    "private": "/team",
                }
                for volume, file in (("plain", "file"), ("sized", "file"), ("elsewhere", "medium")):
                    mounted = Path(request("Mount", Name=volume, ID="new")["Mountpoint"])
                    try:
                        assert (mounted / file).read_bytes() == cluster.read(f"{found[volume]}/{file}")
                    finally:
                        request("Unmount", Name=volume, ID="new")
                with pytest.raises(AssertionError, match=r"/etc/dfs/private\.token"):
                    request("Mount", Name="private", ID="new")
        with cluster.client() as dfs:
            assert dfs.project_of("/volumes/sized").max_bytes == 1 << 20
            assert {volume.access for volume in dfs.volumes()} == {"exclusive"}
            assert dfs.volume("removed", removed=True).state == "removed"


@stored(GROUPS)
def test_every_member_of_a_group_can_lead(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path) as cluster:
        cluster.start()
        write_new_files(cluster)
        for _ in cluster.namenodes:
            cluster.wait_all_ready()
            leader = cluster.leader()
            leader.stop()
            cluster.url = next(one.url for one in cluster.namenodes if one is not leader)
            cluster.wait_serving()
            assert cluster.differences() == []
            check_new_files(cluster)
            leader.start()


@stored(ON_A_DATABASE)
def test_the_database_alone_fills_emptied_namenodes(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path) as cluster:
        for namenode in cluster.namenodes:
            shutil.rmtree(tmp_path / namenode.name)
        cluster.start()
        assert cluster.differences() == []
        write_new_files(cluster)
        cluster.wait_healthy()


@stored(quick={("format6", "killed")}, uses_database=False)
def test_the_datanodes_alone_restore_an_emptied_namenode(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path, single=True) as cluster:
        shutil.rmtree(tmp_path / "namenode1")
        cluster.start()
        assert cluster.status()["metadata"]["restored_until"] is not None
        # Only a single namenode of a finalized cluster sent each commit to a datanode before it answered.
        had_log_copy = RECIPES[name].log == "single" and RECIPES[name].format >= 6
        assert cluster.differences(may_lack_last=not had_log_copy) == []
        check_access_rules(cluster)
        write_new_files(cluster)
        cluster.wait_healthy()


@stored(WITH_BACKUP, ["stopped"], quick={("format6", "stopped")}, uses_database=False)
def test_an_old_backup_restores(name, ending, tmp_path):
    with unpacked(name, ending, tmp_path, single=True) as cluster:
        cluster.restore(tmp_path / "backup")
        assert cluster.differences() == []
        check_access_rules(cluster)
        write_new_files(cluster)
        cluster.wait_healthy()
