"""Private objects and new buckets stay closed to anonymous readers and to other users."""

from __future__ import annotations

import os
import re

import pytest
import requests

from dfs import HttpNameNode
from tests.cluster.gateways.test_s3 import bucket, dfs, gateway
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import MakeCluster
from tests.cluster.harness.s3_gateway import Bucket, S3Gateway, error_of, running_gateway

__all__ = ["bucket", "dfs", "gateway"]

DENIED = (403, "AccessDenied")


@pytest.fixture
def site(gateway: S3Gateway, dfs: HttpNameNode) -> Bucket:
    made = Bucket(gateway, dfs.create_s3_key(), f"site{os.urandom(4).hex()}")
    made.create_bucket(ACL="public-read")
    made.put("open", b"open")
    return made


def unsigned(bucket: Bucket, target: str, method: str = "GET") -> int:
    return call(bucket.gateway.url, method, f"/{bucket.name}/{target}").status


def access_of(dfs: HttpNameNode, path: str) -> tuple[int, int]:
    found = dfs.stat(path)
    return found.uid, found.mode & 0o7777


@pytest.mark.smoke
def test_private_object_is_closed_however_it_was_written(site: Bucket) -> None:
    site.put("secret-put", b"x", ACL="private")
    site.put("secret-dir/long", bytes(1 << 20), ACL="private")
    site.put("secret-owner", b"x", ACL="bucket-owner-full-control")
    for key in ("secret-replaced", "secret-later"):
        site.put(key, b"x")
    site.put("secret-replaced", b"x", ACL="private")
    site.put("secret-replaced", b"again")
    site.put_object_acl(Key="secret-later", ACL="private")
    site.copy_object(Key="secret-copy", CopySource=f"{site.name}/open", ACL="private")
    site.copy_object(Key="secret-moved", CopySource=f"{site.name}/secret-put")
    upload = site.begin("secret-parts", ACL="private")
    site.complete(upload, [site.part(upload, 1, b"x")])
    upload = site.begin("secret-copied-parts")
    part = site.upload_part_copy(**upload, PartNumber=1, CopySource=f"{site.name}/secret-put")["CopyPartResult"]
    site.complete(upload, [{"PartNumber": 1, "ETag": part["ETag"]}])
    for field in ("acl", "x-amz-acl"):
        form = site.s3.generate_presigned_post(site.name, f"secret-{field}", {field: "private"}, [{field: "private"}])
        assert requests.post(form["url"], form["fields"], files={"file": b"x"}, timeout=60).status_code == 204
    assert requests.put(site.url("put_object", Key="secret-url", ACL="private"), b"x", timeout=60).ok
    secrets = site.listed(Prefix="secret")
    assert len(secrets) == 12
    for key in secrets:
        assert {unsigned(site, key + query) for query in ("", "?tagging", "?acl", "?partNumber=1")} == {403}, key
        assert (unsigned(site, key, "HEAD"), len(site.get_object_acl(Key=key)["Grants"])) == (403, 1), key
    for query in ("", "?list-type=2", "?versions", "?delimiter=/"):
        listing = call(site.gateway.url, "GET", f"/{site.name}{query}").body
        assert (b">open<" in listing, b"secret" in listing) == (True, False), query


def test_private_marker_is_hidden_and_the_keys_below_it_are_not(site: Bucket) -> None:
    def shown(query: str = "") -> set[bytes]:
        listing = call(site.gateway.url, "GET", f"/{site.name}{query}").body
        return set(re.findall(rb"<(?:Key|Prefix)>([^<]+)", listing)) - {b"open"}

    site.put("secret/", b"", ACL="private")
    site.put("secret/", b"")
    site.put("later/", b"")
    site.put_object_acl(Key="later/", ACL="private")
    site.put("full/", b"", ACL="private")
    site.put("full/file", b"x")
    assert (shown(), shown("?delimiter=/")) == ({b"full/file"}, {b"full/"})
    assert [unsigned(site, key) for key in ("secret/", "later/", "full/", "full/file")] == [403, 403, 403, 200]
    assert len(site.get_object_acl(Key="secret/")["Grants"]) == 1
    site.put_object_acl(Key="later/", ACL="public-read")
    site.delete_object(Key="full/")
    site.put("full/", b"")
    assert shown() == {b"full/", b"full/file", b"later/"}


def test_copy_of_a_marker_is_as_private_as_its_source(site: Bucket) -> None:
    site.put("secret/", b"", ACL="private")
    site.put("empty", b"", ACL="private")
    site.put("plain/", b"")
    for source, key, extra, status in (
        ("secret/", "a/", {}, 403),
        ("empty", "b/", {}, 403),
        ("secret/", "file", {}, 403),
        ("plain/", "c/", {}, 200),
        ("secret/", "d/", {"ACL": "public-read"}, 200),
    ):
        site.copy_object(Key=key, CopySource=f"{site.name}/{source}", **extra)
        assert unsigned(site, key) == status, key


def test_private_object_becomes_public_only_on_request(site: Bucket) -> None:
    grants = site.get_object_acl(Key="open")
    for publish in (
        lambda: site.put("key", b"x", ACL="public-read"),
        lambda: site.put_object_acl(Key="key", ACL="public-read"),
        lambda: site.put_object_acl(
            Key="key", AccessControlPolicy={name: grants[name] for name in ("Owner", "Grants")}
        ),
    ):
        site.put("key", b"x", ACL="private")
        assert unsigned(site, "key") == 403
        publish()
        assert unsigned(site, "key") == 200


def test_private_object_of_nobody_is_not_public(site: Bucket, dfs: HttpNameNode) -> None:
    dfs.chmod(site.path, 0o1777)
    nobody, other = (site.with_key(dfs.create_s3_key(uid=uid)) for uid in (65534, 1000))
    nobody.put("key", b"x", ACL="private")
    assert (nobody.get("key"), unsigned(site, "key"), error_of(other.get_object, Key="key")) == (b"x", 403, DENIED)
    assert error_of(other.put_object_acl, Key="key", ACL="public-read") == DENIED
    assert error_of(other.put_object_acl, Key="open", ACL="private") == DENIED


def test_private_object_stays_open_to_the_group_of_a_shared_directory(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.chown(bucket.path, 0, 500)
    dfs.chmod(bucket.path, 0o2770)
    ann, bob = (bucket.with_key(dfs.create_s3_key(uid=uid, groups=[500])) for uid in (1000, 1001))
    ann.put("key", b"ann", ACL="private")
    assert (bob.get("key"), access_of(dfs, f"{bucket.path}/key")) == (b"ann", (1000, 0o640))
    dfs.chmod(f"{bucket.path}/key", 0o664)
    bob.put("key", b"bob", ACL="private")
    assert (ann.get("key"), access_of(dfs, f"{bucket.path}/key")) == (b"bob", (1000, 0o660))


def test_private_write_to_a_shared_bucket_is_open_to_users_but_never_public(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.chmod(bucket.path, 0o755)
    other = bucket.with_key(dfs.create_s3_key(uid=2002))
    bucket.put("open", b"x")
    bucket.put("secret/put", b"x", ACL="private")
    bucket.copy_object(Key="secret/copy", CopySource=f"{bucket.name}/secret/put")
    upload = bucket.begin("secret/parts", ACL="private")
    bucket.complete(upload, [bucket.part(upload, 1, b"x")])
    dfs.cp(f"{bucket.path}/secret/put", f"{bucket.path}/secret/restored", archive=True)
    secrets = bucket.listed(Prefix="secret")
    assert [other.get(key) for key in secrets] == [b"x"] * 4
    dfs.set_bucket_public(bucket.name)
    assert {(unsigned(bucket, key), len(bucket.get_object_acl(Key=key)["Grants"])) for key in secrets} == {(403, 1)}
    for query in ("", "?delimiter=/"):
        listing = call(bucket.gateway.url, "GET", f"/{bucket.name}{query}").body
        assert (b">open<" in listing, b"secret" in listing) == (True, False), query
    assert error_of(other.put_object_acl, Key="secret/put", ACL="public-read") == DENIED
    bucket.put_object_acl(Key="secret/put", ACL="public-read")
    assert (unsigned(bucket, "secret/put"), len(bucket.get_object_acl(Key="secret/put")["Grants"])) == (200, 2)


def test_closed_object_and_its_copies_stay_closed_in_a_shared_bucket(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.chmod(bucket.path, 0o755)
    bucket.put("key", b"x")
    bucket.put_object_acl(Key="key", ACL="private")
    bucket.put("key", b"x", ACL="private")
    bucket.copy_object(Key="copy", CopySource=f"{bucket.name}/key", ACL="private")
    upload = bucket.begin("parts", ACL="private")
    part = bucket.upload_part_copy(**upload, PartNumber=1, CopySource=f"{bucket.name}/key")["CopyPartResult"]
    bucket.complete(upload, [{"PartNumber": 1, "ETag": part["ETag"]}])
    other = bucket.with_key(dfs.create_s3_key(uid=2002))
    assert [error_of(other.get_object, Key=key) for key in ("key", "copy", "parts")] == [DENIED] * 3


def test_new_bucket_is_open_to_other_users_only_while_it_is_public(bucket: Bucket, dfs: HttpNameNode) -> None:
    bucket.put("key", b"x")
    bucket.put("secret", b"x", ACL="private")
    other = bucket.with_key(dfs.create_s3_key(uid=2002, gid=0))
    for _ in range(2):
        assert error_of(other.get_object, Key="key") == error_of(other.list_objects_v2) == DENIED
        assert (error_of(other.head_bucket)[0], error_of(other.create_bucket)) == (403, (409, "BucketAlreadyExists"))
        for _ in range(2):
            dfs.set_bucket_public(bucket.name)
        assert (other.get("key"), unsigned(bucket, "key"), unsigned(bucket, "secret")) == (b"x", 200, 403)
        dfs.set_bucket_public(bucket.name, public=False)
    assert access_of(dfs, bucket.path) == (0, 0o700)


def test_existing_directory_keeps_its_mode(gateway: S3Gateway, dfs: HttpNameNode) -> None:
    dfs.makedirs("/buckets/older", exist_ok=True)
    Bucket(gateway, dfs.create_s3_key("/buckets/older"), "older").create_bucket()
    for is_public in (True, False):
        dfs.set_bucket_public("older", public=is_public)
        assert access_of(dfs, "/buckets/older") == (0, 0o755)


def test_bucket_that_is_created_for_a_key_is_closed(gateway: S3Gateway, dfs: HttpNameNode) -> None:
    dfs.create_s3_key("/buckets/for-root/below")
    Bucket(gateway, dfs.create_s3_key("/buckets/for-ann", uid=1000), "for-ann").put("key", b"x")
    assert [access_of(dfs, f"/buckets/for-{name}") for name in ("root", "ann")] == [(0, 0o700), (1000, 0o700)]


def test_owner_of_the_tree_reads_what_a_root_key_stores(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    with running_gateway(cluster) as running, HttpNameNode(cluster.url) as admin:
        admin.chown("/", 1000, 1000)  # as `dfs up` does
        made = Bucket.create(running, admin.create_s3_key())
        made.put("d/plain", b"x")
        made.put("d/private", b"x", ACL="private")
        owner, other = [admin.create_s3_key(uid=uid) for uid in (1000, 1001)]
        for key in ("d/plain", "d/private"):
            assert (made.with_key(owner).get(key), error_of(made.with_key(other).get_object, Key=key)) == (b"x", DENIED)
