"""Bucket policies, public objects, the public access block, bucket tags and encryption headers."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import requests

from dfs import HttpNameNode
from tests.cluster.gateways.test_s3 import bucket, dfs, gateway
from tests.cluster.gateways.test_s3_privacy import DENIED, unsigned
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster
from tests.cluster.harness.s3_gateway import Bucket, error_of, running_gateway

__all__ = ["bucket", "dfs", "gateway"]

BLOCK = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")


def statement(effect: str, actions: str, *keys: str, to: str = "*", **conditions: Any) -> dict[str, Any]:
    """Return a statement about these keys, or without any about the bucket, whose name `set_policy` fills in."""
    return {
        "Effect": effect,
        "Principal": {"AWS": [to]},
        "Action": [f"s3:{action}" for action in actions.split()],
        "Resource": [f"arn:aws:s3:::BUCKET{key and '/'}{key}" for key in keys or [""]],
        "Condition": conditions,
    }


def set_policy(bucket: Bucket, *statements: dict[str, Any]) -> None:
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    bucket.put_bucket_policy(Policy=text.replace("BUCKET", bucket.name))


def refusal(bucket: Bucket, target: str, **headers: str) -> tuple[int, bytes]:
    """Return the status and the error of an unsigned GET, without what repeats the request."""
    answer = call(bucket.gateway.url, "GET", target, **headers)
    return answer.status, re.sub(rb"<Resource>.*", b"", answer.body)


def stranger(bucket: Bucket, dfs: HttpNameNode) -> Bucket:
    """Return the bucket as a key for another one sees it."""
    return bucket.with_key(dfs.create_s3_key(f"/buckets/b{os.urandom(4).hex()}"))


@pytest.mark.smoke
def test_anyone_reads_one_prefix_and_learns_nothing_else(bucket: Bucket, dfs: HttpNameNode) -> None:
    long = os.urandom(1 << 20)
    for key, data in {"public/a": b"a", "public/long": long, "publicity": b"x", "secret/a": b"x"}.items():
        bucket.put(key, data, ACL="private")
    dfs.symlink("../secret/a", f"{bucket.path}/public/link")
    dfs.symlink("../secret", f"{bucket.path}/public/dir")
    dfs.create_snapshot(bucket.path, "before")
    set_policy(bucket, statement("Allow", "GetObject", "public/*"))
    assert requests.get(f"{bucket.gateway.url}/{bucket.name}/public/long", timeout=10).content == long
    assert stranger(bucket, dfs).get("public/a") == b"a"
    closed = ["secret/a", "secret/missing", "publicity", "", "?prefix=public/", "?versions", "?uploads", "?policy"]
    closed += [f"public/{name}" for name in ("missing", "link", "dir/a", "../secret/a", "%2e%2e/secret/a", "", "a/b")]
    closed += ["public/.snapshots/before/a", "public/a?acl", "public/a?tagging", "public/a?versionId=null"]
    expected = refusal(bucket, "/no-such-bucket/public/a")
    assert expected[0] == 403
    assert {target: refusal(bucket, f"/{bucket.name}/{target}") for target in closed} == dict.fromkeys(closed, expected)
    with ThreadPoolExecutor(8) as pool:  # concurrent lookups share a frame
        statuses = list(pool.map(lambda key: unsigned(bucket, key), ["public/a", "secret/a", "public/missing"] * 20))
    assert statuses == [200, 403, 403] * 20
    assert unsigned(bucket, "public/a", "PUT") == unsigned(bucket, "public/a", "DELETE") == 403
    assert bucket.get_bucket_policy_status()["PolicyStatus"]["IsPublic"]
    bucket.delete_bucket_policy()
    assert unsigned(bucket, "public/a") == 403
    assert error_of(bucket.get_bucket_policy) == (404, "NoSuchBucketPolicy")


def test_listing_is_limited_to_a_prefix_and_shows_which_keys_are_missing(bucket: Bucket) -> None:
    for key in ("public/a", "secret"):
        bucket.put(key, b"x")
    listing = statement("Allow", "ListBucket", StringLike={"s3:prefix": "public/*"})
    set_policy(bucket, listing, statement("Allow", "GetObject", "*"), statement("Deny", "GetObject", "secret"))
    assert re.findall(rb"<Key>(.*?)<", refusal(bucket, f"/{bucket.name}?prefix=public/")[1]) == [b"public/a"]
    targets = ("", "?prefix=publi", "public/missing", "missing", "secret")
    assert [unsigned(bucket, target) for target in targets] == [403, 403, 404, 403, 403]


def test_bad_policy_gets_400_and_changes_nothing(bucket: Bucket) -> None:
    set_policy(bucket, statement("Allow", "GetObject", "*"))
    before = bucket.get_bucket_policy()["Policy"]
    for text in (b"{", b"\xff", b" " * 30_000, before.replace('["*"]', '["nobody"]').encode()):
        answer = bucket.raw("PUT", "?policy", text)
        assert (answer.status, b"MalformedPolicy" in answer.body) == (400, True)
    assert bucket.get_bucket_policy()["Policy"] == before


def test_named_key_uploads_and_copies_only_what_is_allowed(bucket: Bucket, dfs: HttpNameNode) -> None:
    for key in ("in/source", "secret"):
        bucket.put(key, b"data")
    guest, other = stranger(bucket, dfs), stranger(bucket, dfs)
    home = Bucket(bucket.gateway, guest.key, guest.key.path.rpartition("/")[2])
    home.put("own", b"own")
    set_policy(bucket, statement("Allow", "GetObject PutObject DeleteObject", "in/*", to=guest.key.access_key))
    for size in (5, 1 << 20, 17 << 20):
        guest.put("in/new", data := os.urandom(size))
        assert guest.get("in/new") == data
    guest.complete(upload := guest.begin("in/parts"), [guest.part(upload, 1, b"part")])
    guest.copy_object(Key="in/copy", CopySource=f"{home.name}/own")
    home.copy_object(Key="copy", CopySource=f"{bucket.name}/in/source")
    assert [bucket.get("in/parts"), bucket.get("in/copy"), home.get("copy")] == [b"part", b"own", b"data"]
    for target in (guest, home):
        assert error_of(target.copy_object, Key="in/stolen", CopySource=f"{bucket.name}/secret") == DENIED
    for more in ({"Key": "out"}, {"Key": "in/x", "ACL": "public-read"}, {"Key": "in/x", "Tagging": "a=b"}):
        assert error_of(guest.put_object, **more) == DENIED
    assert error_of(other.get_object, Key="in/source") == error_of(guest.list_objects_v2) == DENIED
    deleted = guest.delete_objects(Delete={"Objects": [{"Key": "in/new"}, {"Key": "secret"}]})
    assert [[one["Key"] for one in deleted[name]] for name in ("Deleted", "Errors")] == [["in/new"], ["secret"]]
    assert not bucket.get_bucket_policy_status()["PolicyStatus"]["IsPublic"]


def test_deny_binds_a_key_for_the_whole_tree_under_every_name(bucket: Bucket, dfs: HttpNameNode) -> None:
    bucket.put("kept/a", b"data")
    set_policy(bucket, statement("Deny", "GetObject DeleteObject", "kept/*"))
    dfs.link_bucket(alias := f"{bucket.name}-alias", bucket.path)
    for one in (bucket, Bucket(bucket.gateway, bucket.key, alias)):
        for operation in (one.get_object, one.delete_object):
            assert error_of(operation, Key="kept/a") == error_of(operation, Key="kept/a", VersionId="null") == DENIED
        assert error_of(one.copy_object, Key="copy", CopySource=f"{one.name}/kept/a") == DENIED
        assert one.delete_objects(Delete={"Objects": [{"Key": "kept/a"}]})["Errors"][0]["Code"] == "AccessDenied"
        assert requests.get(one.url("get_object", Key="kept/a"), timeout=10).status_code == 403
    bucket.put("other", b"data")
    assert bucket.get("other") == dfs.read_bytes(f"{bucket.path}/kept/a") == b"data"


def test_only_a_manager_changes_access_and_cannot_lock_itself_out(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.chmod(bucket.path, 0o777)
    set_policy(bucket, statement("Allow", "*", "", "*"))
    policy, block = bucket.get_bucket_policy()["Policy"], {"PublicAccessBlockConfiguration": {}}
    for key in (dfs.create_s3_key(bucket.path), dfs.create_s3_key(uid=4321), dfs.create_s3_key(rights="ro")):
        other = bucket.with_key(key)
        assert error_of(other.put_bucket_policy, Policy=policy) == error_of(other.delete_bucket_policy) == DENIED
        assert error_of(other.put_public_access_block, **block) == DENIED
        assert error_of(other.put_bucket_acl, ACL="public-read") == DENIED
    assert unsigned(bucket, "?policy", "DELETE") == unsigned(bucket, "", "DELETE") == 403
    set_policy(bucket, statement("Deny", "*", "", "*"))
    assert error_of(bucket.list_objects_v2) == DENIED
    bucket.delete_bucket_policy()
    assert bucket.listed() == []


def test_allow_opens_nothing_that_its_author_cannot_read(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.chown(bucket.path, 4321, 4321)
    for name, mode in (("open", 0o644), ("of-root", 0o600)):
        dfs.write_bytes(f"{bucket.path}/{name}", b"x")
        dfs.chmod(f"{bucket.path}/{name}", mode)
    set_policy(bucket.with_key(dfs.create_s3_key(uid=4321)), statement("Allow", "GetObject", "*"))
    assert unsigned(bucket, "open") == 200
    assert refusal(bucket, f"/{bucket.name}/of-root") == refusal(bucket, f"/{bucket.name}/missing")


def test_public_prefix_changes_neither_the_author_nor_the_principals(bucket: Bucket, dfs: HttpNameNode) -> None:
    dfs.chown(bucket.path, 4321, 4321)
    bucket.put("closed/file", b"x")
    dfs.chmod(f"{bucket.path}/closed", 0o700)
    owner, guest = bucket.with_key(dfs.create_s3_key(uid=4321)), stranger(bucket, dfs)
    for key in ("a/file", "b/file"):
        owner.put(key, b"x")
    for_guest = statement("Allow", "GetObject", "*", to=guest.key.access_key)
    set_policy(owner, statement("Allow", "GetObject", "closed/*"), for_guest)
    dfs.revoke_token(guest.key.id)
    for prefix in "ab":
        dfs.set_bucket_public(bucket.name, prefix=prefix)
    bucket.put_public_access_block(PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
    with pytest.raises(PermissionError, match="public access block"):
        dfs.set_bucket_public(bucket.name, prefix="c")
    dfs.set_bucket_public(bucket.name, public=False, prefix="a")
    assert [unsigned(bucket, key) for key in ("closed/file", "a/file", "b/file")] == [403, 403, 200]


def test_allow_of_root_does_not_open_a_closed_file_that_a_user_brings_in(bucket: Bucket, dfs: HttpNameNode) -> None:
    outside = f"/outside-{bucket.name}"
    dfs.mkdir(outside)
    for name, uid in (("moved", 1234), ("linked", 0)):
        dfs.write_bytes(f"{outside}/{name}", b"secret")
        dfs.chown(f"{outside}/{name}", uid, uid)
        dfs.chmod(f"{outside}/{name}", 0o600)
    dfs.rename(f"{outside}/moved", f"{bucket.path}/moved")
    dfs.ln(f"{outside}/linked", f"{bucket.path}/linked")
    set_policy(bucket, statement("Allow", "GetObject PutObject PutObjectAcl", "*"))
    for owner in (0, 4321):
        dfs.chown(bucket.path, owner, owner)
        bucket.put(f"own{owner}", b"x", ACL="private")
        assert [unsigned(bucket, key) for key in ("moved", "linked", f"own{owner}")] == [403, 403, 200]
    guest = stranger(bucket, dfs)
    assert error_of(guest.put_object_acl, Key="moved", ACL="public-read") == DENIED
    assert error_of(guest.copy_object, Key="copy", CopySource=f"{bucket.name}/moved") == DENIED


def test_allow_of_root_opens_neither_a_closed_directory_nor_a_file_of_root_that_users_could_bring(
    bucket: Bucket, dfs: HttpNameNode
) -> None:
    dfs.chown(bucket.path, 0, 0)
    for key in ("theirs/file", "open/secret", "open/file"):
        bucket.put(key, b"x")
    for name, uid, mode in (("theirs", 1234, 0o700), ("open", 0, 0o777), ("open/secret", 0, 0o600)):
        dfs.chown(f"{bucket.path}/{name}", uid, uid)
        dfs.chmod(f"{bucket.path}/{name}", mode)
    set_policy(bucket, statement("Allow", "GetObject", "*"))
    assert [unsigned(bucket, key) for key in ("theirs/file", "open/secret", "open/file")] == [403, 403, 200]


def test_deny_covers_attributes_part_copies_and_any_spelling_of_a_directive(bucket: Bucket) -> None:
    for key in ("secret", "open"):
        bucket.put(key, b"data")
    replacing = statement("Deny", "PutObject", "*", StringEquals={"s3:x-amz-metadata-directive": "REPLACE"})
    set_policy(bucket, statement("Deny", "GetObject", "secret"), replacing)
    assert error_of(bucket.get_object_attributes, Key="secret", ObjectAttributes=["ETag"]) == DENIED
    part = bucket.begin("parts") | {"PartNumber": 1}
    assert error_of(bucket.upload_part_copy, **part, CopySource=f"{bucket.name}/secret") == DENIED
    copy = {"Key": "copy", "CopySource": f"{bucket.name}/open"}
    assert error_of(bucket.copy_object, **copy, MetadataDirective="replace") == DENIED
    bucket.copy_object(**copy)


def test_conditions_on_the_request_and_on_tags(bucket: Bucket) -> None:
    bucket.put("a", b"x", Tagging="state=released")
    bucket.put("draft", b"x")
    path = f"/{bucket.name}/a"
    set_policy(bucket, statement("Allow", "GetObject", "*", IpAddress={"aws:SourceIp": "127.0.0.0/8"}))
    assert (unsigned(bucket, "a"), refusal(bucket, path, X_Forwarded_For="127.0.0.1")[0]) == (200, 403)
    set_policy(bucket, statement("Allow", "GetObject", "*", StringLike={"aws:Referer": "https://shop/*"}))
    assert (unsigned(bucket, "a"), refusal(bucket, path, Referer="https://shop/cart")[0]) == (403, 200)
    set_policy(bucket, statement("Allow", "GetObject", "*", StringEquals={"s3:ExistingObjectTag/state": "released"}))
    assert (unsigned(bucket, "a"), unsigned(bucket, "draft")) == (200, 403)
    set_policy(bucket, statement("Allow", "GetObject", "*", DateLessThan={"aws:CurrentTime": "2020-01-01T00:00:00Z"}))
    assert unsigned(bucket, "a") == 403
    set_policy(bucket, statement("Deny", "*", "*", Bool={"aws:SecureTransport": False}))
    assert error_of(bucket.get_object, Key="a") == error_of(bucket.put_object, Key="a", Body=bytes(1 << 20)) == DENIED
    assert bucket.raw("GET", "a", X_Forwarded_Proto="https").status == 200


def test_condition_on_a_header_applies_to_the_start_of_a_multipart_upload(bucket: Bucket) -> None:
    set_policy(bucket, statement("Deny", "PutObject", "*", StringNotEquals={"s3:x-amz-acl": "private"}))
    for operation, more in ((bucket.create_multipart_upload, {}), (bucket.put_object, {"Body": bytes(1 << 20)})):
        assert error_of(operation, Key="a", **more) == DENIED
    bucket.complete(upload := bucket.begin("a", ACL="private"), [bucket.part(upload, 1, bytes(1 << 20))])
    assert bucket.listed() == ["a"]


def test_public_object_in_a_private_bucket(bucket: Bucket, dfs: HttpNameNode) -> None:
    for key in ("put", "replaced", "closed", "moved", "chmod"):
        bucket.put(key, b"x", ACL="public-read")
    bucket.complete(upload := bucket.begin("parts", ACL="public-read"), [bucket.part(upload, 1, b"x")])
    for key in ("plain", "later", "replaced"):
        bucket.put(key, b"x")
    bucket.put_object_acl(Key="later", ACL="public-read")
    bucket.put_object_acl(Key="closed", ACL="private")
    bucket.copy_object(Key="copy", CopySource=f"{bucket.name}/put")
    dfs.rename(f"{bucket.path}/moved", f"{bucket.path}/elsewhere")
    dfs.chmod(f"{bucket.path}/chmod", 0o600)
    public = [key for key in bucket.listed() if unsigned(bucket, key) == 200]
    assert public == ["later", "parts", "put"]
    assert [key for key in bucket.listed() if len(bucket.get_object_acl(Key=key)["Grants"]) == 2] == public
    assert {unsigned(bucket, target) for target in ("", "missing", "put?acl", "put?tagging")} == {403}
    assert unsigned(bucket, "put", "PUT") == 403


def test_making_a_bucket_private_hides_the_objects_that_were_published_in_it(bucket: Bucket) -> None:
    bucket.put_bucket_acl(ACL="public-read-write")
    bucket.put("a", b"x", ACL="public-read")
    assert (unsigned(bucket, "a"), unsigned(bucket, "b", "PUT"), unsigned(bucket, "?cors", "DELETE")) == (200, 200, 403)
    bucket.put_bucket_acl(ACL="public-read")
    assert (unsigned(bucket, "b"), unsigned(bucket, "b", "PUT")) == (200, 403)
    bucket.put_bucket_acl(ACL="private")
    assert unsigned(bucket, "a") == 403


def test_public_access_block(bucket: Bucket, dfs: HttpNameNode) -> None:
    def block(*names: str) -> None:
        bucket.put_public_access_block(PublicAccessBlockConfiguration=dict.fromkeys(names, True))
        stored = bucket.get_public_access_block()["PublicAccessBlockConfiguration"]
        assert stored == {name: name in names for name in BLOCK}

    bucket.put("by-acl", b"x", ACL="public-read")
    bucket.put("by-policy", b"x")
    set_policy(bucket, statement("Allow", "GetObject", "by-policy"))
    for name, expected in zip(BLOCK, ([200, 200], [403, 200], [200, 200], [200, 403]), strict=True):
        block(name)
        assert [unsigned(bucket, "by-acl"), unsigned(bucket, "by-policy")] == expected, name
    block(*BLOCK)
    for operation in (bucket.put_object, bucket.put_object_acl, bucket.create_multipart_upload):
        assert error_of(operation, Key="by-policy", ACL="public-read") == DENIED
    assert error_of(bucket.put_bucket_acl, ACL="public-read") == DENIED
    assert error_of(bucket.put_bucket_policy, Policy=bucket.get_bucket_policy()["Policy"]) == DENIED
    with pytest.raises(PermissionError, match="public access block"):
        dfs.set_bucket_public(bucket.name, public=True)


def test_bucket_tags(bucket: Bucket) -> None:
    tags = [{"Key": f"{number:02} <é>", "Value": "&"} for number in range(51)]
    assert error_of(bucket.put_bucket_tagging, Tagging={"TagSet": tags}) == (400, "InvalidTag")
    bucket.put_bucket_tagging(Tagging={"TagSet": tags[:50]})
    assert bucket.get_bucket_tagging()["TagSet"] == tags[:50]
    bucket.delete_bucket_tagging()
    assert error_of(bucket.get_bucket_tagging) == (404, "NoSuchTagSet")


def test_what_a_gateway_enforces_depends_on_its_declarations(bucket: Bucket, cluster: Cluster) -> None:
    default = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    answer = bucket.raw("PUT", "a", b"x", x_amz_server_side_encryption="AES256")
    assert (answer.status, b"DFS_ENCRYPTED_DISKS" in answer.body, bucket.listed()) == (501, True, [])
    assert error_of(bucket.put_bucket_encryption, ServerSideEncryptionConfiguration=default)[0] == 501
    assert "ServerSideEncryption" not in bucket.put("a", b"x")
    with running_gateway(cluster, "declared", DFS_ENCRYPTED_DISKS="true", DFS_S3_CLIENT_ADDRESS="unknown") as other:
        declared = Bucket(other, bucket.key, bucket.name)
        assert declared.put("a", b"x", ServerSideEncryption="AES256")["ServerSideEncryption"] == "AES256"
        assert declared.head_object(Key="a")["ServerSideEncryption"] == "AES256"
        assert error_of(declared.put_object, Key="a", ServerSideEncryption="aws:kms")[0] == 501
        declared.put_bucket_encryption(ServerSideEncryptionConfiguration=default)
        assert "AES256" in str(declared.get_bucket_encryption()["ServerSideEncryptionConfiguration"])
        set_policy(bucket, statement("Allow", "GetObject", "*", IpAddress={"aws:SourceIp": "127.0.0.1"}))
        assert (unsigned(bucket, "a"), unsigned(declared, "a")) == (200, 403)
        assert error_of(declared.put_bucket_policy, Policy=bucket.get_bucket_policy()["Policy"])[0] == 400


@pytest.fixture
def team(make_cluster: MakeCluster) -> Iterator[tuple[Bucket, HttpNameNode]]:
    """A bucket that is open to the users ann and bob, and an admin's client. The user eve has no grant."""
    cluster = make_cluster(1)
    with running_gateway(cluster) as own, HttpNameNode(cluster.url) as first:
        made = Bucket.create(own, first.create_s3_key())
        made.put("dir/a", b"data")
        first.chmod(made.path, 0o777)
        with HttpNameNode(cluster.url, token=first.create_token("/", "admin").token) as admin:
            for name, directories in (("ann", ["/buckets"]), ("bob", [f"{made.path}/dir"]), ("eve", [])):
                admin.add_user(name, directories=directories)
            yield made, admin


def test_deny_holds_in_a_bucket_around_its_bucket(team: tuple[Bucket, HttpNameNode]) -> None:
    outer, admin = team
    admin.link_bucket("inner", f"{outer.path}/dir")
    ann = outer.with_key(admin.create_s3_key(user="ann"))
    assert ann.get("dir/a") == b"data"
    deny = {"Effect": "Deny", "Principal": {"AWS": "ann"}, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::inner/*"}
    admin.configure_bucket("inner", policy=json.dumps({"Statement": [deny]}))
    assert error_of(ann.get_object, Key="dir/a") == error_of(ann.list_objects_v2) == DENIED
    assert outer.with_key(admin.create_s3_key(user="bob")).get("dir/a") == outer.get("dir/a") == b"data"


def test_deny_closes_the_bucket_to_its_user_in_other_interfaces(team: tuple[Bucket, HttpNameNode]) -> None:
    bucket, admin = team
    file, url = f"{bucket.path}/dir/a", admin.transport.url
    admin.create_snapshot("/", "all")
    bucket.put("dir/gone", b"data")
    bucket.delete_object(Key="dir/gone")
    tokens = {name: admin.create_token(user=name).token for name in ("ann", "bob")}
    with HttpNameNode(url, token=tokens["ann"]) as ann, HttpNameNode(url, token=tokens["bob"]) as bob:
        link = ann.share(file).url
        paths = [file, f"/buckets/.snapshots/all/{bucket.name}/dir/a", f"{bucket.path}/dir/.snapshots/all/a"]
        assert [ann.read_bytes(path) for path in paths] == [b"data"] * 3
        set_policy(bucket, statement("Deny", "GetObject", "dir/*", to="arn:aws:iam:::user/Ann"))
        for path in paths:
            with pytest.raises(PermissionError):
                ann.read_bytes(path)
        assert requests.get(link, timeout=10).status_code == 403
        assert ("gone" in str(bob.deleted(f"{bucket.path}/dir")), "gone" in str(ann.deleted("/buckets"))) == (
            True,
            False,
        )
        with pytest.raises(PermissionError):
            ann.rename(bucket.path, "/home/ann/taken")
        assert bob.read_bytes(file) == b"data"
        over_s3 = bucket.with_key(admin.create_s3_key(user="ann"))
        assert (over_s3.listed(), error_of(over_s3.get_object, Key="dir/a")) == (["dir/a"], DENIED)
        set_policy(bucket, statement("Deny", "DeleteObject", "*"))
        with pytest.raises(PermissionError):
            bob.read_bytes(file)
        set_policy(bucket, statement("Deny", "*", "*", Bool={"aws:SecureTransport": "false"}))
        assert ann.read_bytes(file) == bob.read_bytes(file) == admin.read_bytes(file) == b"data"


def test_allow_ends_while_its_author_is_disabled(team: tuple[Bucket, HttpNameNode]) -> None:
    bucket, admin = team
    uid = admin.stat("/home/ann").uid
    admin.chown(bucket.path, uid, uid)
    set_policy(bucket.with_key(admin.create_s3_key(user="ann")), statement("Allow", "GetObject", "dir/*"))
    admin.set_bucket_public(bucket.name, prefix="other")
    for change, status in ((admin.disable_user, 403), (admin.enable_user, 200), (admin.remove_user, 403)):
        change("ann")
        assert unsigned(bucket, "dir/a") == status


def test_allow_for_a_user_does_not_widen_a_narrower_key(team: tuple[Bucket, HttpNameNode]) -> None:
    bucket, admin = team
    set_policy(bucket, statement("Allow", "GetObject PutObject", "*", to="eve"))
    limits = ({}, {"rights": "ro"}, {"path": "/home/eve"})
    whole, reading, at_home = (bucket.with_key(admin.create_s3_key(user="eve", **limit)) for limit in limits)
    whole.put("new", b"new")
    assert reading.get("new") == b"new"
    assert error_of(reading.put_object, Key="new") == error_of(at_home.get_object, Key="new") == DENIED
    admin.remove_user("eve")
    admin.add_user("eve", home="/home/eve2")
    assert error_of(bucket.with_key(admin.create_s3_key(user="eve")).get_object, Key="new") == DENIED
