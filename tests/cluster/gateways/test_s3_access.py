"""What S3 keys, presigned URLs, forms and public buckets allow, and which gateways a cluster admits."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import requests

from dfs import HttpNameNode
from tests.cluster.access.test_change_audit import changes
from tests.cluster.gateways.test_s3 import bucket, dfs, gateway
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, Server, wait_until
from tests.cluster.harness.s3_gateway import Bucket, S3Gateway, error_of, running_gateway
from tests.cluster.metadata.test_backup import done, lose_all_metadata, start_empty
from tests.cluster.metadata.test_restore import detail

__all__ = ["bucket", "dfs", "gateway"]

DENIED = (403, "AccessDenied")
UNKNOWN = (403, "InvalidAccessKeyId")


def assert_cannot_write(other: Bucket, key: str, upload: dict[str, str]) -> None:
    for change, arguments in (
        (other.put_object, {"Key": key}),
        (other.put_object, {"Key": key, "Body": bytes(1 << 20)}),
        (other.copy_object, {"Key": key, "CopySource": f"{other.name}/in/file"}),
        (other.delete_object, {"Key": key}),
        (other.delete_object_tagging, {"Key": key}),
        (other.create_multipart_upload, {"Key": key}),
        (other.upload_part, upload | {"PartNumber": 1}),
        (other.abort_multipart_upload, upload),
        (other.delete_bucket_cors, {}),
    ):
        assert error_of(change, **arguments) == DENIED, arguments
    assert other.delete_objects(Delete={"Objects": [{"Key": key}]})["Errors"][0]["Code"] == "AccessDenied"


def test_a_scope_holds(bucket: Bucket, dfs: HttpNameNode) -> None:
    for key in ("in/file", "inside/file"):
        bucket.put(key, b"data")
    dfs.symlink("../inside", f"{bucket.path}/in/link")
    dfs.symlink("../inside/file", f"{bucket.path}/in/file-link")
    scoped, upload = bucket.with_key(dfs.create_s3_key(f"{bucket.path}/in")), bucket.begin("inside/file")
    assert_cannot_write(scoped, "inside/file", upload)
    for read, arguments in (
        (scoped.get_object, {"Key": "inside/file"}),
        (scoped.get_object, {"Key": "missing"}),
        (scoped.list_objects_v2, {"Prefix": "in"}),
        (scoped.list_multipart_uploads, {}),
        (scoped.list_parts, upload),
        (scoped.copy_object, {"Key": "in/copy", "CopySource": f"{bucket.name}/inside/file"}),
        (scoped.delete_bucket, {}),
        (Bucket(bucket.gateway, scoped.key, "another").create_bucket, {}),
    ):
        assert error_of(read, **arguments) == DENIED, arguments
    assert scoped.raw("GET", "in/../inside/file").status == 400
    for key in ("in/link/file", "in/file-link"):
        assert error_of(scoped.get_object, Key=key) == (404, "NoSuchKey")
        assert error_of(scoped.put_object, Key=key) == (409, "KeyConflict")
    assert error_of(scoped.list_parts, **upload | {"Key": "in/file"}) == (404, "NoSuchUpload")
    assert (scoped.listed(Prefix="in/"), scoped.listed(Prefix="in/link/")) == (["in/file"], [])
    assert [one["Name"] for one in scoped.s3.list_buckets()["Buckets"]] == [bucket.name]


@pytest.mark.parametrize("limit", [{"rights": "ro"}, {"uid": 1000}])
def test_a_reader_changes_nothing(bucket: Bucket, dfs: HttpNameNode, limit: dict[str, object]) -> None:
    for key in ("in/file", "file"):
        bucket.put(key, b"data")
    dfs.chmod(bucket.path, 0o755)
    reader = bucket.with_key(dfs.create_s3_key(**limit))
    assert_cannot_write(reader, "file", bucket.begin("file"))
    assert reader.get("file") == b"data"


def test_a_uid_key_owns_what_it_writes_and_obeys_modes(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.chmod(bucket.path, 0o1777)
    user, other = (bucket.with_key(dfs.create_s3_key(uid=uid)) for uid in (1000, 1001))
    for size in (5, 1 << 20, 17 << 20):
        user.put(f"d/{size}", data := os.urandom(size))
        upload = user.begin("d/joined")
        parts = [user.part(upload, 1, data)]
        assert error_of(other.complete, upload=upload, parts=parts) == DENIED
        assert "Uploads" not in other.list_multipart_uploads()
        user.complete(upload, parts)
        assert user.get(f"d/{size}") == other.get("d/joined") == data
    user.part(upload := user.begin("aborted"), 1, data)
    user.abort_multipart_upload(**upload)
    assert {dfs.stat(f"{bucket.path}/{key}").uid for key in ("d", *user.listed())} == {1000}
    dfs.chmod(f"{bucket.path}/d/5", 0o600)
    assert error_of(other.get_object, Key="d/5") == DENIED
    assert error_of(other.copy_object, Key="mine", CopySource=f"{bucket.name}/d/5") == DENIED
    assert other.list_objects_v2(Prefix="d/5")["Contents"][0]["ETag"].endswith('-1"')
    dfs.chmod(f"{bucket.path}/d", 0o700)
    assert other.listed() == []
    dfs.chmod(f"{bucket.path}/d", 0o755)
    for key in user.listed():
        user.delete_object(Key=key)
    assert dfs.ls(bucket.path) == []


def test_a_bad_key_is_refused_without_disturbing_other_clients(bucket: Bucket, dfs: HttpNameNode) -> None:
    revoked, brief = bucket.with_key(dfs.create_s3_key()), bucket.with_key(dfs.create_s3_key(ttl_s=2))
    revoked.put("key", b"data")
    url = revoked.url("get_object", Key="key")
    dfs.revoke_token(revoked.key.id)
    assert error_of(revoked.get_object, Key="key") == error_of(revoked.put_object, Key="key") == UNKNOWN
    assert requests.get(url, timeout=60).status_code == 403
    wait_until(lambda: brief.raw("GET", "key").status == 403, "the key expires")
    wrong = bucket.with_key(SimpleNamespace(access_key=bucket.key.access_key, secret_key="wrong"))
    assert error_of(wrong.get_object, Key="key") == (403, "SignatureDoesNotMatch")
    assert (bucket.get("key"), bucket.gateway.troubles()) == (b"data", [])


def test_a_public_bucket_shows_only_what_anyone_may_read(bucket: Bucket, dfs: HttpNameNode) -> None:
    def status(target: str, method: str = "GET") -> int:
        return call(bucket.gateway.url, method, f"/{bucket.name}/{target}").status

    for key in ("open", "private"):
        bucket.put(key, b"data")
    dfs.chmod(f"{bucket.path}/private", 0o640)
    assert (status("open"), status("")) == (403, 403)
    assert error_of(bucket.create_bucket, ACL="public-read")[0] == 409
    dfs.set_bucket_public(bucket.name)
    assert (status("open"), status(""), status("private"), status("?uploads")) == (200, 200, 403, 403)
    assert (status("open", "PUT"), status("open", "DELETE"), status("open?response-content-type=a")) == (403, 403, 400)
    dfs.set_bucket_public(bucket.name, public=False)
    assert status("open") == 403


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_form_allows_only_what_its_policy_says(bucket: Bucket, version: str) -> None:
    s3 = bucket.gateway.client(bucket.key, signature_version=version)
    form = s3.generate_presigned_post(bucket.name, "up/${filename}", Conditions=[["content-length-range", 1, 4]])
    other = Bucket.create(bucket.gateway, bucket.key)

    def post(fields: dict[str, str], file: tuple[str, bytes] = ("name", b"data"), to: Bucket = bucket) -> int:
        url = f"{to.gateway.url}/{to.name}"
        return requests.post(url, form["fields"] | fields, files={"file": file}, timeout=60).status_code

    assert [post({"key": "else"}), post({"Content-Type": "text/html"}), post({"policy": "e30="})] == [403] * 3
    assert post({}, to=other) == 403
    assert [post({"key": "up/../else"}), post({}, ("long", b"12345")), post({}, ("empty", b""))] == [400] * 3
    assert (post({}, ("../name", b"data")), bucket.listed(), other.listed()) == (204, ["up/name"], [])


def test_an_export_in_a_bucket_is_refused_and_never_removed(
    cluster: Cluster, bucket: Bucket, dfs: HttpNameNode
) -> None:
    exporter = Exporter(cluster, f"{bucket.path}/export:rw")
    (exporter.root / "file").write_bytes(b"data")
    exporter.start()
    try:
        for operation in (bucket.get_object, bucket.put_object, bucket.delete_object):
            assert error_of(operation, Key="export/file") == (501, "NotImplemented")
        assert error_of(bucket.list_objects_v2, Prefix="export/") == (501, "NotImplemented")
        bucket.delete_object(Key="export/")
        assert bucket.listed() == []
        assert error_of(bucket.delete_bucket)[0] in (409, 501)
        assert dfs.read_bytes(f"{bucket.path}/export/file") == b"data"
    finally:
        exporter.stop()


def node_id(server: Server) -> str:
    wait_until(lambda: "dfs node approve" in server.log.read_text(), "the gateway asks for approval")
    return re.findall(r"dfs node approve (\w+)", server.log.read_text())[0]


@pytest.fixture
def own(make_cluster: MakeCluster) -> Iterator[tuple[Cluster, HttpNameNode]]:
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as client:
        yield cluster, client


def test_a_closed_cluster_admits_a_gateway_only_while_it_is_approved(own: tuple[Cluster, HttpNameNode]) -> None:
    cluster, anyone = own
    with running_gateway(cluster, "early") as early:
        bucket = Bucket.create(early, anyone.create_s3_key())
        with HttpNameNode(cluster.url, token=anyone.create_token(rights="admin").token) as admin:
            early.kill()
            early.start()
            bucket.put("key", b"data")
            late = S3Gateway(cluster, "late")
            Server.start(late)
            through_late = Bucket(late, bucket.key, bucket.name)
            node = node_id(late)
            assert error_of(through_late.get_object, Key="key") == (503, "ServiceUnavailable")
            admin.approve(node)
            wait_until(late.is_ready, "it is admitted")
            assert through_late.get("key") == b"data"
            admin.revoke(node)
            wait_until(lambda: through_late.raw("GET", "key").status == 503, "it serves no more")
            assert bucket.get("key") == b"data"


def test_the_secret_admits_a_gateway(tmp_path: Path) -> None:
    cluster, secret = Cluster(tmp_path, 1), {"DFS_SECRET_FILE": str(tmp_path / "secret")}
    (tmp_path / "secret").write_text("s" * 32)
    for server in cluster.servers:
        server.env |= secret
    try:
        cluster.start()
        with HttpNameNode(cluster.url) as client:
            key = client.create_s3_key()
            client.create_token(rights="admin")
        with running_gateway(cluster, **secret) as gateway:
            bucket = Bucket.create(gateway, key)
            bucket.put("key", data := os.urandom(1 << 20))
            assert bucket.get("key") == data
    finally:
        cluster.stop()


def test_a_backup_restores_keys_buckets_and_uploads(own: tuple[Cluster, HttpNameNode], tmp_path: Path) -> None:
    cluster, client = own
    with running_gateway(cluster) as gateway:
        client.mkdir("/photos")
        client.link_bucket("photos", "/photos")
        client.set_bucket_public("photos")
        bucket = Bucket(gateway, client.create_s3_key(), "photos")
        etag, upload = bucket.put("key", b"data")["ETag"], bucket.begin("joined")
        part = bucket.part(upload, 1, data := os.urandom(1 << 20))
        done(cluster, "backup", tmp_path / "backup")
        lose_all_metadata(cluster)
        start_empty(cluster)
        cluster.datanodes[0].start()
        wait_until(lambda: "of cluster" in detail(cluster), "the datanode has registered")
        done(cluster, "restore", tmp_path / "backup", "--yes")
        cluster.wait_alive(1)
        assert call(gateway.url, "GET", "/photos/key").headers["etag"] == etag
        bucket.complete(upload, [part])
        assert bucket.get("joined") == data


def test_concurrent_deletes_succeed_or_fail_alone_and_are_each_audited(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, DFS_AUDIT="changes", DFS_LOG_FORMAT="json")
    with running_gateway(cluster) as running, HttpNameNode(cluster.url) as dfs:
        whole, keys = Bucket.create(running, dfs.create_s3_key()), [f"in/{number:03}" for number in range(100)]
        for key in (*keys, "outside"):
            whole.put(key, b"data")
        listed = [{"Key": key} for key in keys]
        listed[10:11] = [{"Key": keys[10], "ETag": "0" * 32}, {"Key": "outside"}]
        answer = whole.with_key(dfs.create_s3_key(f"{whole.path}/in")).delete_objects(Delete={"Objects": listed})
        assert {one["Key"]: one["Code"] for one in answer["Errors"]} == {
            keys[10]: "PreconditionFailed",
            "outside": "AccessDenied",
        }
        assert whole.listed() == [keys.pop(10), "outside"]
    deleted = [line["path"] for line in changes(cluster) if line["action"] == "delete"]
    assert sorted(deleted) == [f"{whole.path}/{key}" for key in keys]
