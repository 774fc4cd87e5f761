"""Versioned buckets with real servers: S3's operations on versions, and what other interfaces do to them."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
import requests

from dfs import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster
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
        assert not client.fsck().problems


@pytest.fixture
def bucket(gateway: S3Gateway, dfs: HttpNameNode) -> Bucket:
    made = Bucket.create(gateway, dfs.create_s3_key())
    made.put("old", b"before versioning")
    assert "Status" not in made.get_bucket_versioning()
    set_status(made, "Enabled")
    return made


def set_status(bucket, status):
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": status})
    assert bucket.get_bucket_versioning()["Status"] == status


def listed(bucket, **more):
    """Return the key and the id of each version and marker, and whether it is a marker, one page for each."""
    pages = bucket.s3.get_paginator("list_object_versions").paginate(Bucket=bucket.name, MaxKeys=1, **more)
    kinds = ("Versions", "DeleteMarkers")
    return [
        (one["Key"], one["VersionId"], kind != "Versions")
        for page in pages
        for kind in kinds
        for one in page.get(kind, ())
    ]


def contents(bucket, key):
    """Return the content of a key's versions, newest first, with None for a marker."""
    found = [one for one in listed(bucket, Prefix=key) if one[0] == key]
    return [None if is_marker else bucket.get(key, VersionId=version) for _, version, is_marker in found]


def test_versions_and_markers_keep_their_ids(bucket, dfs):
    bodies = [b"small", os.urandom(MIB), b""]
    ids = [bucket.put("d/k", body, Metadata={"n": str(len(body))})["VersionId"] for body in bodies]
    marker = bucket.delete_object(Key="d/k")
    assert marker["DeleteMarker"] and not dfs.exists(f"{bucket.path}/d")
    assert listed(bucket) == [
        ("d/k", marker["VersionId"], True),
        *(("d/k", one, False) for one in ids[::-1]),
        ("old", "null", False),
    ]
    assert contents(bucket, "d/k") == [None, *bodies[::-1]]
    missing, refused = bucket.raw("HEAD", "d/k"), bucket.raw("GET", f"d/k?versionId={marker['VersionId']}")
    for answer, status in ((missing, 404), (refused, 405)):
        headers = answer.headers["x-amz-delete-marker"], answer.headers["x-amz-version-id"]
        assert (answer.status, *headers) == (status, "true", marker["VersionId"])
    assert error_of(bucket.get_object, Key="d/k", VersionId="0" * 32) == (404, "NoSuchVersion")
    assert error_of(bucket.get_object, Key="d/k", VersionId="<>") == (400, "InvalidArgument")
    before = bucket.head_object(Key="d/k", VersionId=ids[1])
    assert bucket.delete_object(Key="d/k", VersionId=marker["VersionId"])["DeleteMarker"]
    assert bucket.delete_object(Key="d/k", VersionId=ids[2])["VersionId"] == ids[2]
    after = bucket.head_object(Key="d/k")
    assert all(after[name] == before[name] for name in ("VersionId", "ETag", "Metadata", "LastModified"))
    assert dfs.read_bytes(f"{bucket.path}/d/k") == bodies[1]


def test_suspension_replaces_the_null_version(bucket):
    bucket.put("old", b"enabled")
    assert contents(bucket, "old") == [b"enabled", b"before versioning"]
    set_status(bucket, "Suspended")
    assert "VersionId" not in bucket.put("old", b"first")
    bucket.put("old", b"second")
    assert contents(bucket, "old") == [b"second", b"enabled"]
    assert bucket.delete_object(Key="old")["VersionId"] == "null"
    assert contents(bucket, "old") == [None, b"enabled"]


def test_operations_on_a_noncurrent_version(bucket):
    data = os.urandom(5 * MIB)
    upload = bucket.begin("k")
    old = bucket.complete(upload, [bucket.part(upload, 1, data), bucket.part(upload, 2, b"end")])["VersionId"]
    bucket.put("k", b"new")
    named, tags = {"Key": "k", "VersionId": old}, [{"Key": "a", "Value": "b"}]
    assert bucket.put_object_tagging(**named, Tagging={"TagSet": tags})["VersionId"] == old
    assert (bucket.get_object_tagging(**named)["TagSet"], bucket.get_object_tagging(Key="k")["TagSet"]) == (tags, [])
    bucket.put_object_acl(**named, ACL="private")
    assert (
        bucket.get_object_attributes(**named, ObjectAttributes=["ObjectParts"])["ObjectParts"]["TotalPartsCount"] == 2
    )
    assert bucket.get(key="k", VersionId=old, PartNumber=2) == b"end"
    source = {"Bucket": bucket.name, **named}
    upload = bucket.begin("part")
    part = bucket.upload_part_copy(**upload, PartNumber=1, CopySource=source, CopySourceRange="bytes=1-4")
    bucket.complete(upload, [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}])
    assert (part["CopySourceVersionId"], bucket.get("part")) == (old, data[1:5])
    copied = bucket.copy_object(Key="k", CopySource=source)
    assert copied["CopySourceVersionId"] == old != copied["VersionId"]
    assert contents(bucket, "k") == [data + b"end", b"new", data + b"end"]
    assert error_of(bucket.delete_object, **named, IfMatch='"other"') == (412, "PreconditionFailed")
    form = bucket.s3.generate_presigned_post(bucket.name, "form")
    posted = requests.post(form["url"], form["fields"], files={"file": b"posted"}, timeout=30)
    assert bucket.get("form", VersionId=posted.headers["x-amz-version-id"]) == b"posted"


def test_a_bucket_is_removed_only_without_versions(bucket, dfs):
    keys = [f"{'d' * 200}/" * depth + "k" for depth in range(5)]
    for key in (*keys, *keys):
        bucket.put(key, b"x")
    deleted = bucket.delete_objects(Delete={"Objects": [{"Key": key} for key in (*keys, "old", "never")]})["Deleted"]
    assert all(one["DeleteMarker"] and one["DeleteMarkerVersionId"] for one in deleted)
    assert dfs.ls(bucket.path) == []
    assert error_of(bucket.delete_bucket) == (409, "BucketNotEmpty")
    with pytest.raises(PermissionError):
        dfs.rm(bucket.path, recursive=True)
    everything = [{"Key": key, "VersionId": version} for key, version, _ in listed(bucket)]
    assert len(bucket.delete_objects(Delete={"Objects": everything})["Deleted"]) == len(everything) == 18
    bucket.delete_bucket()


def test_changes_by_path_make_versions(bucket, dfs):
    path = f"{bucket.path}/d/k"
    first = bucket.put("d/k", b"one")["VersionId"]
    dfs.append(path, b"+")
    dfs.write_bytes(path, b"two")
    dfs.mv(path, f"{path}2")
    dfs.mv(f"{bucket.path}/d", f"{bucket.path}/e")
    assert bucket.get("d/k", VersionId=first) == b"one"
    assert contents(bucket, "d/k") == [None, b"two", b"one+", b"one"]
    assert (contents(bucket, "d/k2"), contents(bucket, "e/k2")) == ([None, b"two"], [b"two"])
    for number in range(150):
        dfs.write_bytes(f"{bucket.path}/e/{number}", b"x")
    dfs.rm(f"{bucket.path}/e", recursive=True)
    page = bucket.list_object_versions(Prefix="e/")
    assert (len(page["Versions"]), len(page["DeleteMarkers"]), bucket.listed()) == (151, 151, ["old"])
    dfs.undelete(f"{bucket.path}/e")
    assert contents(bucket, "e/k2") == [b"two", None, b"two"]
    assert len(bucket.listed()) == 152
    assert len([one for one in dfs.history(path).versions if one.removal]) == 3
    dfs.purge(f"{bucket.path}/d")
    assert listed(bucket, Prefix="d/") == []


def test_versions_count_towards_the_quota(bucket, dfs):
    ids = [bucket.put("k", bytes(1000))["VersionId"] for _ in range(2)]
    dfs.set_quota(bucket.path, max_bytes=3500)
    ids.append(bucket.put("k", bytes(1000))["VersionId"])
    assert error_of(bucket.put_object, Key="k", Body=bytes(1000)) == (507, "QuotaExceeded")
    bucket.delete_object(Key="k")
    assert error_of(bucket.put_object, Key="other", Body=bytes(1000)) == (507, "QuotaExceeded")
    bucket.delete_object(Key="k", VersionId=ids[0])
    bucket.put("other", bytes(1000))


def test_old_versions_are_as_private_as_they_were(bucket, dfs):
    dfs.chmod(bucket.path, 0o777)
    secret = bucket.put("closed/k", b"secret")["VersionId"]
    dfs.chmod(f"{bucket.path}/closed", 0o700)
    dfs.rm(f"{bucket.path}/closed", recursive=True)
    marker = listed(bucket)[0][1]
    user = bucket.with_key(dfs.create_s3_key(uid=1234))
    assert listed(user) == [("old", "null", False)]
    assert error_of(user.get_object, Key="closed/k", VersionId=secret) == (403, "AccessDenied")
    for version in (secret, marker):
        assert error_of(user.delete_object, Key="closed/k", VersionId=version) == (403, "AccessDenied")
    assert error_of(user.put_bucket_versioning, VersioningConfiguration={"Status": "Suspended"})[0] == 403
    own = user.put("own", b"first")["VersionId"]
    user.delete_object(Key="own", VersionId=user.put("own", b"second")["VersionId"])
    user.put("own", b"third")
    user.put_object_tagging(Key="own", VersionId=own, Tagging={"TagSet": []})
    user.copy_object(Key="copy", CopySource={"Bucket": bucket.name, "Key": "own", "VersionId": own})
    assert user.get("own", VersionId=own) == user.get("copy") == b"first"
    bucket.delete_object(Key="closed/k", VersionId=marker)
    assert dfs.stat(f"{bucket.path}/closed").mode == 0o700
    dfs.set_bucket_public(bucket.name)
    url = f"{bucket.gateway.url}/{bucket.name}"
    statuses = [
        requests.get(url + rest, timeout=30).status_code for rest in ("/own", f"/own?versionId={own}", "?versions")
    ]
    assert statuses == [200, 403, 403]


@pytest.mark.parametrize(
    ("content", "status"),
    [("<Status>On</Status>", 400), ("", 400), ("<Status>Suspended</Status><MfaDelete>Enabled</MfaDelete>", 501)],
)
def test_a_bad_configuration_changes_nothing(bucket, content, status):
    body = f"<VersioningConfiguration>{content}</VersioningConfiguration>".encode()
    assert bucket.raw("PUT", "?versioning", body).status == status
    assert bucket.get_bucket_versioning()["Status"] == "Enabled"
