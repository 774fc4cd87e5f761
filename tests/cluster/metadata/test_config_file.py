"""`dfs config` with real servers: a cluster is rebuilt from the file and a copy that `sync --snapshot` has made."""

from __future__ import annotations

import errno
import io
import json
import os
import stat
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
import requests

from dfs import HttpNameNode
from dfslib.wire.offsite import OffsiteJob
from tests.cluster.clients.test_cli import DFS
from tests.cluster.harness.admin_token import administering, make_admin
from tests.cluster.harness.people import PASSWORD, logged_in
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.cluster.harness.s3_gateway import Bucket, error_of, running_gateway

pytestmark = pytest.mark.slow

UNTIL = datetime(2140, 1, 2, 3, 4, 5, tzinfo=UTC)
ODD = os.fsdecode(b"/data/100% \xff\n.txt")
PART = bytes(5 << 20)


def run(cluster, token, *arguments, **more):
    env = {**os.environ, "DFS_URL": cluster.url, "DFS_TOKEN": token}
    return subprocess.run([*DFS, *map(str, arguments)], env=env, capture_output=True, text=True, check=False, **more)


def exported(dfs, snapshot=None):
    dfs.export_config(file := io.BytesIO(), snapshot)
    return json.loads(file.getvalue())


def imported(dfs, document, stage=None):
    return dfs.import_config(io.BytesIO(json.dumps({"dfs_config": 1} | document).encode()), stage)


def policy(effect, principal, bucket):
    statement = {"Effect": effect, "Principal": {"AWS": principal}, "Action": "s3:GetObject"}
    return {"Version": "2012-10-17", "Statement": [statement | {"Resource": f"arn:aws:s3:::{bucket}/*"}]}


def fill(side):
    """Use every kind of setting, and return the credentials."""
    dfs, gateway = side.dfs, side.gateway
    dfs.add_group("gone")
    dfs.remove_group("gone")
    dfs.remove_user(dfs.add_user("left").name)
    dfs.add_group("staff", directories=["/team"])
    dfs.set_password(dfs.add_user("ann", groups=["staff"], quota=1 << 20).password_url, PASSWORD)
    made = SimpleNamespace(invitation=dfs.add_user("bob").password_url, key=dfs.create_s3_key())
    made.reader = dfs.create_token("/data", "ro", uid=1000, groups=[5], ttl_s=10**6, name="reader").token
    made.denied = dfs.create_s3_key(access_key="minio-key", secret_key="minio-secret")
    with logged_in(dfs.url, "ann") as ann:
        ann.write_bytes("/team/plan", b"plan")
        made.team_link = ann.share("/team").url
    for path in (ODD, "/data/frozen", "/data/single/plain", "/full/large", "/linked/one"):
        dfs.mkdir(path.rpartition("/")[0], parents=True)
        dfs.write_bytes(path, b"content")
    made.file_link, made.drop_box = dfs.share(ODD).url, dfs.share("/data/single", upload=True).url
    dfs.setxattr("/data/frozen", "trusted.dfs.immutable", b"")
    dfs.setxattr("/data/single", "user.dfs.replication", b"1")
    dfs.write_bytes("/data/single/inherited", b"content")
    dfs.set_quota("/full", 3)
    assert call(dfs.url, "POST", "/fs/linked/one?op=link&to=/data/other", **bearer(side)).status == 201
    dfs.create_project("/linked")
    dfs.set_snapshot_schedule("/data", daily=3, lock_s=3600)
    dfs.set_auto_snapshots(False)
    dfs.create_volume("db", size=1 << 30, uid=999, mode=0o700, access="shared", timeout=1.5)
    dfs.create_volume("removed")
    dfs.remove_volume("removed")
    dfs.set_offsite_job(OffsiteJob(name="cloud", repository="/mnt/repository"))

    web, vault = Bucket(gateway, made.key, "web"), Bucket(gateway, made.key, "vault")
    dfs.mkdir("/site")
    dfs.link_bucket("web", "/site")
    web.put("a/page", b"page", ContentType="text/html", Metadata={"k": "v"}, Tagging="t=1", ChecksumAlgorithm="SHA256")
    web.put("open", b"open", ACL="public-read")
    web.put("folder/", b"")
    dfs.write_bytes("/site/by-http", b"no MD5")
    upload = web.begin("parts")
    web.complete(upload, [web.part(upload, 1, PART), web.part(upload, 2, b"end")])
    cors = [{"origins": ["*"], "methods": ["GET"]}]
    dfs.configure_bucket("web", cors=cors, tags={"a": "b"}, policy=policy("Deny", "minio-key", "web"))
    vault.create_bucket(ObjectLockEnabledForBucket=True)
    retention = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": UNTIL}
    vault.put("held", b"held", ObjectLockLegalHoldStatus="ON")
    vault.put("kept", b"old")
    vault.put("kept", b"kept", ObjectLockLegalHoldStatus="OFF", **retention)
    default = {"mode": "GOVERNANCE", "days": 1}
    dfs.configure_bucket("vault", object_lock=default, lifecycle={"rules": [{"days": 30}]})
    dfs.create_bucket("public", policy=policy("Deny", "ann", "public"))
    dfs.write_bytes("/buckets/public/file", b"public")
    dfs.set_bucket_public("public")
    return made


def bearer(side):
    return {"Authorization": f"Bearer {side.token}"}


@pytest.fixture(scope="module")
def rebuilt(tmp_path_factory):
    """An `old` cluster, and a `new` one that was rebuilt from it as the manual says."""
    folder = tmp_path_factory.mktemp("rebuilt")
    with ExitStack() as stack:
        sides = []
        for name in ("old", "new"):
            (folder / name).mkdir()
            cluster = Cluster(folder / name, 2, DFS_REPLICATION="2")
            stack.callback(cluster.stop)
            cluster.start()
            gateway = stack.enter_context(running_gateway(cluster))
            token = make_admin(cluster)
            dfs = stack.enter_context(HttpNameNode(cluster.url, token=token))
            sides.append(SimpleNamespace(cluster=cluster, token=token, dfs=dfs, gateway=gateway))
        old, new = sides
        made, copy, file = fill(old), folder / "copy", folder / "config.json"
        synced = run(old.cluster, old.token, "sync", "-a", "--snapshot", "--delete", "--json", "dfs:/", copy)
        for side, *arguments in (
            (old, "config", "export", file, "--snapshot", json.loads(synced.stdout)["snapshot"]),
            (new, "config", "import", file, "--stage", "before"),
            (new, "sync", "-a", copy, "dfs:/"),
            (new, "config", "import", file),
        ):
            done = run(side.cluster, side.token, *arguments)
            assert done.returncode == 0, done.stderr
        yield SimpleNamespace(old=old, new=new, made=made, file=file, document=json.loads(file.read_bytes()))


def test_rebuilt_cluster_has_the_same_configuration(rebuilt):
    found = exported(rebuilt.new.dfs)
    found["tokens"] = [one for one in found["tokens"] if one["id"] not in rebuilt.new.token]
    assert found == rebuilt.document
    assert stat.S_IMODE(rebuilt.file.stat().st_mode) == 0o600
    assert [one.name for one in rebuilt.new.dfs.snapshots() if one.name.startswith("config")] == []
    wait_until(lambda: rebuilt.new.dfs.fsck().problems == (), "every block has its replicas")


def test_import_can_be_repeated(rebuilt):
    for stage in ("before", "after"):
        result = rebuilt.new.dfs.import_config(rebuilt.file, stage)
        assert (result.applied, result.skipped) == ({}, [])


def test_old_credentials_and_links_work(rebuilt):
    old, new, made = rebuilt.old.cluster.url, rebuilt.new.cluster.url, rebuilt.made
    with HttpNameNode(new, token=rebuilt.old.token) as admin, HttpNameNode(new, token=made.reader) as reader:
        assert admin.user("ann").quota == 1 << 20
        assert reader.read_bytes(ODD) == b"content"
        with pytest.raises(PermissionError):
            reader.read_bytes("/full/large")
    with logged_in(new, "ann") as ann:
        assert ann.read_bytes("/team/plan") == b"plan"
    assert requests.get(made.file_link.replace(old, new), timeout=30).content == b"content"
    assert requests.get(made.team_link.replace(old, new) + "plan", timeout=30).content == b"plan"
    assert requests.get(f"{rebuilt.new.gateway.url}/public/file", timeout=30).content == b"public"
    assert requests.get(f"{rebuilt.new.gateway.url}/web/open", timeout=30).content == b"open"
    assert error_of(Bucket(rebuilt.new.gateway, made.denied, "web").get_object, Key="open") == (403, "AccessDenied")


def test_objects_keep_their_etags_checksums_versions_and_locks(rebuilt):
    def described(side, name):
        bucket = Bucket(side.gateway, rebuilt.made.key, name)
        heads = {key: bucket.head_object(Key=key, ChecksumMode="ENABLED") for key in bucket.listed()}
        return {key: head | {"ResponseMetadata": None} for key, head in heads.items()}

    for name in ("web", "vault"):
        assert described(rebuilt.new, name) == described(rebuilt.old, name) != {}
    web, vault = (Bucket(rebuilt.new.gateway, rebuilt.made.key, name) for name in ("web", "vault"))
    assert web.get("parts", PartNumber=2) == b"end"
    for key in ("held", "kept"):
        version = vault.head_object(Key=key)["VersionId"]
        refused = error_of(vault.delete_object, Key=key, VersionId=version, BypassGovernanceRetention=True)
        assert refused == (403, "AccessDenied")


def test_import_weakens_no_lock(rebuilt):
    dfs = rebuilt.new.dfs
    before, document = exported(dfs), json.loads(rebuilt.file.read_bytes())
    document["schedules"][0]["lock_s"] = 0
    next(one for one in document["buckets"] if one["name"] == "vault")["config"] = {"versioning": "Suspended"}
    locked = [one for one in document["files"] if "lock" in one]
    assert len(locked) == 2
    for change in (
        {"lock": {"hold": False}},
        {"s3": {"etag": "0" * 32}, "version": {"id": "other", "time_ns": 1}},
        {"replication": 1},
    ):
        result = imported(dfs, document | {"files": [one | change for one in locked]})
        assert (result.applied, exported(dfs)) == ({}, before)
        assert {"schedule /data", "bucket vault"} <= {text.partition(":")[0] for text in result.skipped}
    kept = next(one for one in locked if one["path"].endswith("kept"))
    result = imported(dfs, {"files": [kept | {"lock": {"mode": "COMPLIANCE", "until_us": 1}}]})
    assert (result.applied, exported(dfs)) == ({}, before)
    later = {"lock": {"mode": "GOVERNANCE", "until_us": 10**17}}
    result = imported(dfs, {"files": [kept | later]})
    assert "compliance mode" in result.skipped[0]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"dfs_config": 2, "news": []}, "upgrade DFS"),
        ({"user": []}, "unknown field `user`"),
        ({"files": [{"path": "/a/../b"}]}, r"files\[0\].*must be absolute"),
        ({"files": [{"path": "/a", "size": 1, "s3": {"etag": "\r\n"}}]}, r"files\[0\]"),
        ({"tokens": [{"path": "/", "id": "00000000", "rights": "rw", "created_s": 0}]}, "digest"),
        ({"users": [{"name": "x", "uid": 5, "gid": 5, "home": "/x", "created_s": 0, "groups": ["no"]}]}, "no group"),
        ({"users": [{"name": "x", "uid": 5, "gid": 5, "home": "/x", "created_s": 0, "password_hash": "x"}]}, "Argon2"),
        ({"users": [{"name": "ann", "uid": 5, "gid": 5, "home": "/x", "created_s": 0}]}, "dfs user rm"),
        ({"buckets": [{"name": "abc", "path": "/buckets/abc", "config": {"object_lock": {}}}]}, "versioning"),
        ({"projects": [{"path": "/new"}, {"path": "//new/"}]}, "earlier entry"),
        ({"erasure": [{"path": "/", "scheme": "1+9", "after_s": 0}]}, "invalid scheme"),
    ],
)
def test_bad_input_changes_nothing(rebuilt, change, message):
    dfs = rebuilt.new.dfs
    before = exported(dfs)
    good = {"groups": [{"name": "valid", "gid": 4242}], "projects": [{"path": "/valid"}]}
    for stage in ("before", "after"):
        with pytest.raises(OSError, match=message):
            imported(dfs, good | change, stage)
        body = json.dumps({"dfs_config": 1} | good | change).encode()
        assert call(dfs.url, "POST", f"/cluster/config?stage={stage}", body, **bearer(rebuilt.new)).status in (400, 409)
    assert exported(dfs) == before


def test_command_reads_a_pipe_and_refuses_a_truncated_file(rebuilt):
    new, text = rebuilt.new, rebuilt.file.read_text()
    edited = "\ufeff" + json.dumps(json.loads(text), indent=2).replace("\n", "\r\n")
    assert run(new.cluster, new.token, "config", "import", "-", input=edited).stdout == "imported: nothing new\n"
    for cut in ("", text[:-4]):
        failed = run(new.cluster, new.token, "config", "import", "-", input=cut)
        assert failed.returncode == 1
        assert "not a complete and valid file" in failed.stderr
    assert "File exists" in run(new.cluster, new.token, "config", "export", rebuilt.file).stderr


def test_export_describes_the_files_of_a_snapshot(make_cluster):
    with administering(make_cluster(1)) as dfs:
        dfs.create_bucket("photos", versioning="Enabled")
        dfs.write_bytes("/buckets/photos/one", b"first")
        dfs.set_quota("/project", 100, parents=True)
        dfs.write_bytes("/project/shared", b"first")
        dfs.share("/project/shared")
        dfs.share("/project")
        dfs.create_snapshot("/", "then")
        then = exported(dfs)
        dfs.write_bytes("/buckets/photos/one", b"second")
        dfs.write_bytes("/buckets/photos/two", b"second")
        dfs.rename("/project", "/renamed")
        dfs.create_bucket("later")
        dfs.set_quota("/later", 100, parents=True)
        assert exported(dfs, "then") == then != exported(dfs)
        assert "version" in then["files"][-1]
        with pytest.raises(FileNotFoundError, match="dfs snapshot ls"):
            exported(dfs, "missing")


def test_odd_values_of_clients_can_be_exported_and_imported(make_cluster):
    with HttpNameNode(make_cluster(0).url) as dfs:
        assert call(dfs.url, "PUT", "/volumes/hasty?timeout=0.00001").status == 201
        dfs.mkdir("/marker")
        description = {"etag": "0" * 32, "tags": {"long": "x" * 65_000}}
        stored = {"ino": 0, "version": 0, "size": 0, "mtime_ns": 0, "s3": description}
        dfs.setxattr("/marker", "user.dfs.object", json.dumps(stored).encode())
        assert imported(dfs, exported(dfs)).skipped == []


def test_large_file_is_imported_in_parts_into_an_open_cluster(make_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("dfslib.client.config_files._PART_BYTES", 50_000)
    source = tmp_path / "tree"
    for number in range(2500):
        (file := source / f"d{number % 2}/e{number % 7 // 6}/{number}").parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    old, new = make_cluster(1), make_cluster(1)
    token = make_admin(old)
    for cluster in (old, new):
        assert run(cluster, token, "sync", "-a", source, "dfs:/tree").returncode == 0
    with HttpNameNode(old.url, token=token) as dfs, HttpNameNode(new.url) as anybody:
        dfs.link_bucket("tree", "/tree")
        dfs.configure_bucket("tree", lifecycle={"rules": [{"days": 30}]})
        document = exported(dfs)
        assert len({one["path"] for one in document["files"]}) == len(document["files"]) == 2500
        anybody.write_bytes("/tree/d0/e0/0", b"changed")
        anybody.unlink("/tree/d1/e0/1")
        result = imported(anybody, document)
        assert (result.applied["files"], result.applied["tokens"], result.skipped_count) == (2498, 1, 2)
        assert sorted(text.partition(":")[0] for text in result.skipped) == ["file /tree/d0/e0/0", "file /tree/d1/e0/1"]
        with pytest.raises(OSError, match="token") as raised:
            anybody.stat("/tree")
        assert raised.value.errno == errno.EACCES


def test_erasure_policy_waits_for_enough_failure_domains(make_cluster):
    cluster, policy = make_cluster(0), {"path": "/cold", "scheme": "2+1", "after_s": 60, "replaces": 3}
    with HttpNameNode(cluster.url) as dfs:
        assert "needs 3 failure domains" in imported(dfs, {"erasure": [policy]}, "before").skipped[0]
    (folder := cluster.folder / "wide").mkdir()
    wide = Cluster(folder, 3)
    for datanode in wide.datanodes:
        datanode.env["DFS_FAILURE_DOMAIN"] = datanode.name
    try:
        wide.start()
        with HttpNameNode(wide.url) as dfs:
            assert imported(dfs, {"erasure": [policy]}, "before").applied == {"erasure": 1}
            assert exported(dfs)["erasure"] == [policy]
    finally:
        wide.stop()


def test_skipped_setting_does_not_leave_the_cluster_open(make_cluster):
    with HttpNameNode(make_cluster(0).url) as dfs:
        imported(dfs, {"automatic_snapshots": False})
        assert imported(dfs, {"automatic_snapshots": True, "requires_tokens": True}).skipped_count == 1
        assert dfs.whoami().status == "missing"
