"""The S3 protocol with real servers: objects, multipart uploads, bad bodies and bad input."""

from __future__ import annotations

import hashlib
import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from urllib.parse import urlsplit

import pytest
import requests

from dfs import HttpNameNode
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.cluster.harness.s3_gateway import Bucket, S3Gateway, error_of, running_gateway

MIB = 1 << 20


@pytest.fixture(scope="module")
def gateway(cluster: Cluster) -> Iterator[S3Gateway]:
    with running_gateway(cluster) as made:
        yield made
        assert made.troubles() == []
        assert "Traceback" not in cluster.namenode.log.read_text()


@pytest.fixture
def dfs(cluster: Cluster) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url) as client:
        yield client


@pytest.fixture
def bucket(gateway: S3Gateway, dfs: HttpNameNode) -> Bucket:
    return Bucket.create(gateway, dfs.create_s3_key())


@pytest.mark.smoke
def test_an_object_is_a_file(bucket: Bucket, dfs: HttpNameNode) -> None:
    for size in (0, 5, MIB, 17 * MIB):  # no block, inline, one block, staged
        data = os.urandom(size)
        assert bucket.put("a/b c+é", data, Metadata={"k": "v"})["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
        assert bucket.get("a/b c+é") == dfs.read_bytes(f"{bucket.path}/a/b c+é") == data
    assert bucket.get("a/b c+é", Range=f"bytes={15 * MIB}-") == data[15 * MIB :]
    assert bucket.head_object(Key="a/b c+é")["Metadata"] == {"k": "v"}
    dfs.write_bytes(f"{bucket.path}/a.txt", b"file")
    assert (bucket.get("a.txt"), bucket.head_object(Key="a.txt")["ETag"][-3:]) == (b"file", '-1"')
    assert bucket.listed() == ["a.txt", "a/b c+é"]
    assert error_of(bucket.put_object, Key="a") == error_of(bucket.put_object, Key="a.txt/x") == (409, "KeyConflict")
    assert error_of(bucket.delete_bucket) == (409, "BucketNotEmpty")
    bucket.delete_objects(Delete={"Objects": [{"Key": key} for key in bucket.listed()]})
    assert dfs.ls(bucket.path) == []
    bucket.delete_bucket()


def test_copies_keep_their_bytes_when_the_source_goes(bucket: Bucket, dfs: HttpNameNode) -> None:
    for data in (b"small", os.urandom(MIB)):
        etag = bucket.put("source", data)["ETag"]
        source = f"{bucket.name}/source"
        bucket.copy_object(Key="source", CopySource=source, MetadataDirective="REPLACE", Metadata={"new": "1"})
        bucket.put_object_tagging(Key="source", Tagging={"TagSet": [{"Key": "<k>", "Value": "&"}]})
        dfs.chmod(f"{bucket.path}/source", 0o600)
        bucket.copy_object(Key="copy", CopySource=source, CopySourceIfMatch=etag)
        bucket.delete_object(Key="source")
        found = bucket.get_object(Key="copy")
        assert (found["Body"].read(), found["ETag"], found["Metadata"]) == (data, etag, {"new": "1"})
        assert bucket.get_object_tagging(Key="copy")["TagSet"] == [{"Key": "<k>", "Value": "&"}]
    wait_until(lambda: dfs.fsck().healthy, "the metadata is consistent")


def test_a_multipart_upload_is_invisible_until_it_is_complete(bucket: Bucket, dfs: HttpNameNode) -> None:
    upload = bucket.begin("d/key", ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
    first, last = os.urandom(17 * MIB), b"end"
    stale = bucket.part(upload, 1, os.urandom(18 * MIB))
    parts = [bucket.part(upload, 1, first), bucket.part(upload, 10_000, last)]
    unused = bucket.part(upload, 7, b"unused")
    assert dfs.ls(bucket.path) == []
    for listed, code in (
        ([stale], "InvalidPart"),
        (parts[::-1], "InvalidPartOrder"),
        ([unused, parts[1]], "EntityTooSmall"),
    ):
        assert error_of(bucket.complete, upload=upload, parts=listed) == (400, code)
    assert error_of(bucket.list_parts, **upload | {"Key": "other"}) == (404, "NoSuchUpload")
    assert bucket.complete(upload, parts)["ETag"] == bucket.complete(upload, parts)["ETag"]  # a retry
    assert bucket.get("d/key", ChecksumMode="ENABLED") == first + last
    assert bucket.get("d/key", PartNumber=2) == last
    assert "Uploads" not in bucket.list_multipart_uploads()
    wait_until(lambda: dfs.fsck().healthy, "the metadata is consistent")


def test_ten_thousand_parts(bucket: Bucket, dfs: HttpNameNode) -> None:
    data = os.urandom(5 * MIB)
    etag, upload = bucket.put("source", data, ChecksumAlgorithm="SHA256")["ETag"], bucket.begin("huge")

    def copy(number: int) -> int:
        target = f"huge?partNumber={number}&uploadId={upload['UploadId']}"
        return bucket.raw("PUT", target, x_amz_copy_source=f"{bucket.name}/source").status

    with ThreadPoolExecutor(16) as pool:
        assert set(pool.map(copy, range(1, 10_001))) == {200}
    bucket.complete(upload, [{"PartNumber": number, "ETag": etag} for number in range(1, 10_001)])
    assert bucket.head_object(Key="huge")["ContentLength"] == 10_000 * len(data)
    assert bucket.get("huge", PartNumber=10_000) == data
    bucket.copy_object(Key="copy", CopySource=f"{bucket.name}/huge")
    bucket.delete_object(Key="huge")
    assert bucket.get("copy", Range="bytes=-9") == data[-9:]
    wait_until(lambda: dfs.fsck().healthy, "the metadata is consistent")
    bucket.delete_object(Key="copy")


def stalled_put(bucket: Bucket, key: str, sent: int) -> socket.socket:
    url = urlsplit(bucket.url("put_object", Key=key))
    connection = socket.create_connection((url.hostname, url.port))
    head = f"PUT {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: {sent + 1}\r\n\r\n"
    connection.sendall(head.encode() + bytes(sent))
    return connection


@pytest.mark.parametrize("size", [5, MIB, 35 * MIB])
def test_a_bad_body_changes_nothing_and_leaves_nothing(bucket: Bucket, dfs: HttpNameNode, size: int) -> None:
    dfs.create_project(bucket.path)
    bucket.put("key", b"old")
    before, data = dfs.project_of(bucket.path).files, bytes(size)
    chunks = b"%x\r\n%b\r\n0\r\nx-amz-checksum-crc32:AAAAAQ==\r\n\r\n" % (size, data)
    chunked = {"x_amz_decoded_content_length": str(size), "x_amz_trailer": "x-amz-checksum-crc32"}
    streaming = chunked | {"x_amz_content_sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER"}
    for body, headers, code in (
        (data, {"Content_MD5": "A" * 22 + "=="}, "BadDigest"),
        (data, {"x_amz_content_sha256": "0" * 64}, "XAmzContentSHA256Mismatch"),
        (chunks, streaming, "BadDigest"),
        (chunks[:size], streaming, "IncompleteBody"),
        (chunks[:1000], chunked, "InvalidRequest"),
    ):
        assert f"<Code>{code}<" in bucket.raw("PUT", "key", body, **headers).body.decode()
    stalled_put(bucket, "key", size).close()
    form = bucket.s3.generate_presigned_post(bucket.name, "key")
    posted = requests.Request("POST", form["url"], data=form["fields"], files={"file": data}).prepare()
    cut = call(form["url"], "POST", f"/{bucket.name}", posted.body[:-41], Content_Type=posted.headers["Content-Type"])
    assert cut.status == 400
    wait_until(lambda: dfs.project_of(bucket.path).bytes == 3, "nothing is left staged")
    assert (bucket.get("key"), dfs.project_of(bucket.path).files) == (b"old", before)


def test_stalled_clients_do_not_keep_the_memory_from_others(bucket: Bucket) -> None:
    stalled = [stalled_put(bucket, f"stalled{number}", 15 * MIB) for number in range(8)]
    try:
        bucket.put("other", data := os.urandom(20 * MIB))
        for connection in stalled[:2]:
            connection.sendall(b"!")
            assert connection.recv(12) == b"HTTP/1.1 200"
    finally:
        for connection in stalled:
            connection.close()
    assert (bucket.get("other"), bucket.get("stalled0")) == (data, bytes(15 * MIB) + b"!")
    assert bucket.listed() == ["other", "stalled0", "stalled1"]


def test_quotas_hold_and_count_nothing_twice(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.set_quota(bucket.path, 20 * MIB)
    full = (507, "QuotaExceeded")
    assert error_of(bucket.put_object, Key="key", Body=bytes(21 * MIB)) == full
    upload = bucket.begin("key")
    part = bucket.part(upload, 1, bytes(18 * MIB))
    assert error_of(bucket.part, upload=upload, number=2, data=bytes(5 * MIB)) == full
    bucket.complete(upload, [part])
    assert error_of(bucket.copy_object, Key="copy", CopySource=f"{bucket.name}/key") == full
    bucket.put("key", bytes(15 * MIB))
    bucket.put("rest", bytes(5 * MIB))
    assert error_of(bucket.put_object, Key="small", Body=bytes(100_000)) == full
    bucket.delete_object(Key="key")
    bucket.put("small", bytes(100_000))


def test_a_replacement_that_fits_is_accepted_after_an_abandoned_one(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.set_quota(bucket.path, 40 * MIB)
    bucket.put("key", bytes(36 * MIB))
    bucket.part(bucket.begin("key"), 1, bytes(30 * MIB))
    upload = bucket.begin("key")
    bucket.complete(upload, [bucket.part(upload, number, bytes(18 * MIB)) for number in (1, 2)])
    bucket.part(bucket.begin("key"), 1, bytes(30 * MIB))
    bucket.put("key", bytes(38 * MIB))
    assert error_of(bucket.put_object, Key="key", Body=bytes(41 * MIB)) == (507, "QuotaExceeded")


def test_snapshots_and_undelete_keep_objects(bucket: Bucket, dfs: HttpNameNode) -> None:
    etag = bucket.put("d/key", b"first", Metadata={"k": "v"}, ContentType="a/b")["ETag"]
    bucket.put("e/key", b"other")
    dfs.create_snapshot(bucket.path, "old")
    dfs.create_snapshot(f"{bucket.path}/e", "own")
    bucket.put("d/key", b"later")
    dfs.rollback(bucket.path, "old")
    found = bucket.get_object(Key="d/key")
    assert (found["Body"].read(), found["Metadata"]) == (b"first", {"k": "v"})
    assert found["ETag"] == etag or found["ETag"].endswith('-1"')
    for key in ("d/key", "e/key"):
        bucket.delete_object(Key=key)
    assert dfs.read_bytes(f"{bucket.path}/e/.snapshots/own/key") == b"other"
    assert error_of(bucket.get_object, Key=".snapshots/old/d/key") == (404, "NoSuchKey")
    assert error_of(bucket.put_object, Key=".snapshots/old/d/key") == (400, "InvalidArgument")
    assert bucket.listed(Prefix=".snapshots/") == []
    dfs.undelete(f"{bucket.path}/d/key", snapshot="old")
    found = bucket.get_object(Key="d/key")
    assert (found["Body"].read(), found["Metadata"], found["ContentType"]) == (b"first", {"k": "v"}, "a/b")


def test_headers_tags_and_markers_survive_a_backup(bucket: Bucket, dfs: HttpNameNode, tmp_path: Path) -> None:
    bucket.put("d/key", b"data", Metadata={"k": "v"}, ContentType="a/b", Tagging="t=1")
    bucket.put("d/", b"")
    dfs.get(bucket.path, tmp_path / "backup", archive=True)
    dfs.put(tmp_path / "backup", "/buckets/restored", archive=True)
    dfs.cp(bucket.path, "/buckets/copied", archive=True)
    for name in ("restored", "copied"):
        copy = Bucket(bucket.gateway, bucket.key, name)
        found = copy.get_object(Key="d/key")
        assert (found["Body"].read(), found["Metadata"], found["ContentType"]) == (b"data", {"k": "v"}, "a/b")
        assert copy.get_object_tagging(Key="d/key")["TagSet"] == [{"Key": "t", "Value": "1"}]
        assert copy.listed() == ["d/", "d/key"]


def test_a_directory_with_settings_outlives_its_last_object(bucket: Bucket, dfs: HttpNameNode) -> None:
    for name in ("inner", "private", "plain/deep"):
        bucket.put(f"{name}/key", b"")
    dfs.chmod(f"{bucket.path}/private", 0o700)
    dfs.link_bucket("inner", f"{bucket.path}/inner")
    for key in bucket.listed():
        bucket.delete_object(Key=key)
    assert (bucket.listed(), [entry.name for entry in dfs.ls(bucket.path)]) == ([], ["inner", "private"])
    assert Bucket(bucket.gateway, bucket.key, "inner").listed() == []


def test_forged_attributes_count_as_absent(bucket: Bucket, dfs: HttpNameNode) -> None:
    bucket.put("key", b"data")
    stored = dfs.getxattr(f"{bucket.path}/key", "user.dfs.object")
    injected = stored.replace(b'"etag"', b'"headers":{"x-amz-meta-a":"\\r\\nX: y","set-cookie":"a"},"etag"')
    for value in (b"", b'"\xff"', b'{"x":' + b"[" * 60_000, stored.replace(b'"etag":"', b'"etag":"<'), injected):
        dfs.setxattr(f"{bucket.path}/key", "user.dfs.object", value)
        answer = bucket.raw("GET", "key")
        assert (answer.body, {"x", "set-cookie"} & set(answer.headers), bucket.listed()) == (b"data", set(), ["key"])


ODD = [
    "",
    "0",
    "-1",
    "1",
    "9" * 18,
    "9" * 40,
    "%FF",
    "%00",
    "%0D%0A",
    "/",
    "..",
    "a//b",
    "%C3%A9",
    "x" * 300,
    "a/" * 2500,
]
PARAMETERS = """uploads uploadId partNumber tagging attributes acl cors delete versions list-type prefix delimiter
marker start-after continuation-token max-keys max-parts part-number-marker key-marker upload-id-marker encoding-type
max-buckets response-content-type x-amz-meta-a x-amz-tagging x-amz-copy-source x-amz-copy-source-range
x-amz-checksum-crc32 x-amz-checksum-algorithm x-amz-object-attributes x-amz-max-parts x-amz-trailer""".split()  # noqa: SIM905
HEADERS = ["Range", "If-Match", "If-None-Match", "If-Modified-Since", "Content-MD5", "Origin", "Content-Type"]


def test_odd_requests_get_an_s3_error_and_leave_the_session_alone(bucket: Bucket, gateway: S3Gateway) -> None:
    chance, upload = Random(os.environ.get("DFS_SEED")), bucket.begin("key")["UploadId"]
    values = [*ODD, upload, f"{'9' * 18}-{'0' * 32}", f"{bucket.name}/key", "bytes=0-" + "9" * 18, "CRC32", "ETag", "2"]
    documents = [b"", b"x", b"<Delete><Object><Key>..</Key></Object></Delete>", b"<a>" * 50_000, b"<!DOCTYPE a><a/>"]
    bucket.put("key", b"data")
    for _ in range(1000):
        query = {name: chance.choice(values) for name in chance.sample(PARAMETERS, chance.randrange(3))}
        query |= chance.choice([{}, {}, {"uploadId": chance.choice(values[-7:-5])}])
        target = chance.choice(["", "key", chance.choice(ODD)]) + "?" + "&".join(map("=".join, query.items()))
        headers = {name: chance.choice(values) for name in chance.sample(HEADERS, chance.randrange(2))}
        method = chance.choice(["GET", "GET", "HEAD", "PUT", "PUT", "POST", "DELETE", "OPTIONS"])
        answer = bucket.raw(method, target, chance.choice(documents) if method[0] == "P" else None, **headers)
        assert answer.status < 500 or answer.status == 501, (method, target[:500], headers, answer)
        if method == "DELETE" and answer.status == 204:
            bucket.create_bucket()
    for name in ("%FF", "%00", "x" * 5000):
        assert call(gateway.url, "GET", f"/{name}/key", Origin="a").status == 403
    assert gateway.troubles() == []


def test_a_huge_request_with_a_wrong_signature_leaves_the_session_alone(bucket: Bucket, gateway: S3Gateway) -> None:
    headers = {f"x-amz-meta-{number}": "x" * 100_000 for number in range(30)}
    target = f"/{bucket.name}?AWSAccessKeyId={bucket.key.access_key}&Expires=99999999999&Signature=x"
    assert call(gateway.url, "GET", target, **headers).status in (400, 431)
    assert gateway.troubles() == []


@pytest.mark.parametrize("how", ["version", "snapshot", "rollback"])
def test_a_restore_keeps_etags_and_bucket_settings(bucket: Bucket, dfs: HttpNameNode, how: str) -> None:
    def described() -> list[object]:
        heads = [bucket.head_object(Key=key, ChecksumMode="ENABLED") for key in ("dir/deleted", "cut", "replaced")]
        return [*((one["ETag"], one["ChecksumSHA256"]) for one in heads), bucket.get_bucket_cors()["CORSRules"]]

    for key in ("dir/deleted", "cut", "replaced"):
        bucket.put(key, key.encode(), ChecksumAlgorithm="SHA256")
    bucket.put_bucket_cors(CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]})
    dfs.set_bucket_public(bucket.name)
    dfs.link_bucket(f"also-{how}", bucket.path)
    before = described()
    dfs.create_snapshot("/buckets", how)
    dfs.truncate(f"{bucket.path}/cut", 0)
    bucket.put("replaced", b"other")
    if how == "rollback":
        dfs.rollback(bucket.path, how)
    else:
        for key in ("cut", "replaced"):
            dfs.undelete(f"{bucket.path}/{key}", snapshot=how if how == "snapshot" else None, force=True)
    assert described() == before
    dfs.rm(bucket.path, recursive=True)
    dfs.mkdir(f"/buckets/other-{how}")
    dfs.set_bucket_public(f"other-{how}")  # this must not discard the settings of the removed bucket
    if how == "rollback":
        dfs.rollback(bucket.path, how)
        assert dfs.diff_snapshots(bucket.path, how) == []
    else:
        dfs.undelete(bucket.path, snapshot=how if how == "snapshot" else None)
    assert described() == before
    assert {bucket.name, f"also-{how}"} <= {one.name for one in dfs.buckets() if one.public}
