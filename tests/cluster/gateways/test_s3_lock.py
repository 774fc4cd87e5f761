"""Object lock with real servers: its S3 operations, and a compliance retention against every interface."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
import requests
from botocore.exceptions import ClientError

from tests.cluster.api.test_every_interface import Place, Servers, servers
from tests.cluster.harness.interfaces import Refused
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.s3_gateway import Bucket, error_of
from tests.deadline import DEADLINE_S

__all__ = ["servers"]

DATA = os.urandom(200_000)
DENIED = (403, "AccessDenied")
UNTIL = datetime(2140, 1, 2, 3, 4, 5, tzinfo=UTC)
COMPLIANCE = {"Mode": "COMPLIANCE", "RetainUntilDate": UNTIL}
GOVERNANCE = {"Mode": "GOVERNANCE", "RetainUntilDate": UNTIL}


def as_headers(retention):
    return {"ObjectLockMode": retention["Mode"], "ObjectLockRetainUntilDate": retention["RetainUntilDate"]}


def configure(bucket, **default):
    rule = {"Rule": {"DefaultRetention": default}} if default else {}
    bucket.put_object_lock_configuration(ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", **rule})


def enable(bucket, **default):
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    configure(bucket, **default)


def versions_of(bucket, key):
    """Return the ids of a key's versions, oldest first."""
    listed = bucket.list_object_versions(Prefix=key).get("Versions", ())
    return [one["VersionId"] for one in listed if one["Key"] == key][::-1]


@pytest.fixture
def place(servers):
    return Place(servers)


@pytest.fixture
def bucket(servers):
    made = Bucket(servers.s3, servers.key, f"b{os.urandom(4).hex()}")
    made.create_bucket(ObjectLockEnabledForBucket=True)
    return made


class Scene(Place):
    """A bucket in which `dir/file` has a noncurrent and a current version, both retained in compliance mode.

    A linked bucket is the directory of a volume in a project. `before` is a snapshot from before the bucket was made.
    """

    def __init__(self, servers: Servers, is_linked: bool) -> None:
        self.servers, self.dfs = servers, servers.dfs
        self.bucket = bucket = Bucket(servers.s3, servers.key, f"b{os.urandom(4).hex()}")
        self.name, self.outside = bucket.name, f"/outside-{bucket.name}"
        self.parent = f"/project-{bucket.name}" if is_linked else "/buckets"
        self.dfs.mkdir(self.parent, parents=True)
        self.dfs.create_project(self.outside, parents=True)
        self.dfs.create_snapshot(self.parent, f"before-{self.name}")
        if is_linked:
            self.dfs.create_project(self.parent)
            bucket.path = f"{self.parent}/data"
            self.dfs.mkdir(bucket.path)
            self.dfs.link_bucket(bucket.name, bucket.path)
        else:
            bucket.create_bucket()
        self.dfs.create_volume(self.name, subdir=bucket.path)
        enable(bucket)
        self.dfs.create_snapshot(bucket.path, "empty")
        self.ids = [bucket.put("dir/file", data, Metadata={"k": "v"})["VersionId"] for data in (b"old", DATA)]
        self.file = self.at("dir/file")
        self.held = os.open(self.mounted(self.file), os.O_RDWR)
        for one in self.ids:
            bucket.put_object_retention(Key="dir/file", VersionId=one, Retention=COMPLIANCE)

    def mounted(self, path):
        return self.servers.mount / path[1:]

    def state(self):
        found = [self.bucket.get_object(Key="dir/file", VersionId=one) for one in self.ids]
        fields = ("ETag", "LastModified", "Metadata", "ObjectLockMode", "ObjectLockRetainUntilDate")
        return [(one["Body"].read(), *(one[field] for field in fields)) for one in found]

    def each_version(self, method, **arguments):
        for one in self.ids:
            assert error_of(getattr(self.bucket, method), Key="dir/file", VersionId=one, **arguments) == DENIED

    def write_held(self, change=lambda fd: os.pwrite(fd, b"changed", 5)):
        change(self.held)
        os.fsync(self.held)


def refused(change):
    def run(scene):
        with pytest.raises((OSError, Refused, ClientError)):
            change(scene)

    return run


def tried(change):
    """Accept that a change is refused: it depends on whether the bucket is linked."""

    def run(scene):
        try:
            change(scene)
        except PermissionError:
            assert scene.parent == "/buckets"

    return run


def delete_many(scene):
    objects = [{"Key": "dir/file", "VersionId": one} for one in scene.ids]
    result = scene.bucket.delete_objects(Delete={"Objects": objects}, BypassGovernanceRetention=True)
    assert [one["Code"] for one in result["Errors"]] == ["AccessDenied"] * 2


def write_after_unlink(scene):
    scene.mounted(scene.file).unlink()
    scene.write_held()


def write_after_moving_out(scene):
    scene.dfs.mv(scene.file, f"{scene.parent}/{scene.name}.txt")
    scene.write_held()


def delete_and_purge(scene):
    scene.bucket.put("dir/unlocked", b"data")
    scene.dfs.rm(scene.at("dir"), recursive=True)
    refused(lambda _: scene.dfs.purge(scene.file))(scene)
    with pytest.raises(PermissionError, match="retention or a legal hold; other files purged: 1"):
        scene.dfs.purge(scene.bucket.path)
    assert versions_of(scene.bucket, "dir/unlocked") == []


def expire(scene):
    scene.bucket.put("unlocked", b"1")
    scene.bucket.put("unlocked", b"2")
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    rule["NoncurrentVersionExpiration"] = {"NewerNoncurrentVersions": 1}
    scene.bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": [rule]})
    wait_until(lambda: not scene.bucket.listed() and len(versions_of(scene.bucket, "unlocked")) == 1, "expiry")


def turn_off_lock(scene):
    configure(scene.bucket)
    suspended = {"Status": "Suspended"}
    assert error_of(scene.bucket.put_bucket_versioning, VersioningConfiguration=suspended)[1] == "InvalidBucketState"


def remove_project(scene):
    if scene.parent == "/buckets":
        scene.dfs.create_project(scene.bucket.path)
    scene.dfs.delete_snapshot(scene.bucket.path, "empty")
    scene.dfs.remove_project(scene.bucket.path if scene.parent == "/buckets" else scene.parent)


def roll_back_after_rename(scene):
    scene.dfs.create_snapshot(scene.parent, f"named-{scene.name}")
    scene.dfs.mv(scene.bucket.path, f"{scene.bucket.path}-moved")
    refused(lambda _: scene.dfs.rollback(scene.parent, f"named-{scene.name}"))(scene)


SHORTER = {"Mode": "COMPLIANCE", "RetainUntilDate": UNTIL - timedelta(seconds=1)}
BYPASS = {"BypassGovernanceRetention": True}
ATTEMPTS = {
    "S3: delete by id": lambda s: s.each_version("delete_object", **BYPASS),
    "S3: delete many": delete_many,
    "S3: shorten": lambda s: s.each_version("put_object_retention", Retention=SHORTER, **BYPASS),
    "S3: change the mode": lambda s: s.each_version("put_object_retention", Retention=GOVERNANCE, **BYPASS),
    "S3: remove the retention": lambda s: s.each_version("put_object_retention", Retention={}, **BYPASS),
    "S3: remove the settings": turn_off_lock,
    "S3: delete the bucket": refused(lambda s: (s.bucket.delete_object(Key="dir/file"), s.bucket.delete_bucket())),
    "S3: lifecycle rules": expire,
    **{
        f"{name}: replace": lambda s, name=name: s.via(name).put("dir/file", b"new")
        for name in ("s3", "s3 in parts", "http", "http in parts", "tree", "webdav", "mount")
    },
    **{
        f"{name}: {verb}": lambda s, name=name, verb=verb, to=to: getattr(s.via(name), verb)("dir/file", *to)
        for name in ("http", "webdav", "mount")
        for verb, to in (("delete", ()), ("move", ("moved",)))
    },
    "http: append": lambda s: s.via("http").send("POST", "dir/file?op=append", b"more"),
    "http: truncate": lambda s: s.via("http").send("POST", "dir/file?op=truncate&size=1"),
    "http: empty": lambda s: s.via("http").send("POST", "dir/file?op=truncate&size=0"),
    "http: forge the metadata": refused(lambda s: s.dfs.setxattr(s.file, "user.dfs.object", b"{}")),
    "http: lower the replication": refused(lambda s: s.dfs.setxattr(s.file, "user.dfs.replication", b"1")),
    "http: rename the prefix": lambda s: s.dfs.mv(s.at("dir"), s.at("other")),
    "http: move the file to a project": lambda s: s.dfs.mv(s.file, f"{s.outside}/file"),
    "http: move the prefix to a project": lambda s: s.dfs.mv(s.at("dir"), f"{s.outside}/dir"),
    "http: move the bucket to a project": refused(lambda s: s.dfs.mv(s.bucket.path, f"{s.outside}/bucket")),
    "http: rename the bucket": tried(lambda s: s.dfs.mv(s.bucket.path, f"{s.bucket.path}-moved")),
    "http: rename its parent": tried(lambda s: s.dfs.mv(s.parent, f"/moved-{s.name}")),
    "http: remove the bucket": refused(lambda s: s.dfs.rm(s.bucket.path, recursive=True)),
    "http: remove its parent": refused(lambda s: s.dfs.rm(s.parent, recursive=True)),
    "webdav: remove the prefix": lambda s: s.via("webdav").delete("dir"),
    "webdav: remove the bucket": refused(lambda s: s.via("webdav").delete("")),
    "mount: overwrite": lambda s: s.mounted(s.file).write_bytes(b"new"),
    "mount: truncate": lambda s: os.truncate(s.mounted(s.file), 1),
    "mount: set the time": refused(lambda s: os.utime(s.mounted(s.file), (1, 1))),
    "mount: remove the metadata": refused(lambda s: os.removexattr(s.mounted(s.file), "user.dfs.object")),
    "mount: rename the bucket": tried(lambda s: s.mounted(s.bucket.path).rename(s.mounted(f"{s.bucket.path}-moved"))),
    "mount: rename its parent": tried(lambda s: s.mounted(s.parent).rename(s.mounted(f"/moved-{s.name}"))),
    "mount: remove the bucket": refused(lambda s: shutil.rmtree(s.mounted(s.bucket.path))),
    "open file: write": lambda s: s.write_held(),
    "open file: truncate": lambda s: s.write_held(lambda fd: os.ftruncate(fd, 0)),
    "open file: write after unlink": write_after_unlink,
    "open file: write after moving out": write_after_moving_out,
    "history: purge": refused(lambda s: s.dfs.purge(s.file)),
    "history: delete and purge": delete_and_purge,
    "history: roll back the bucket": lambda s: s.dfs.rollback(s.bucket.path, "empty"),
    "history: roll back its parent": refused(lambda s: s.dfs.rollback(s.parent, f"before-{s.name}")),
    "history: roll back a rename": tried(roll_back_after_rename),
    "admin: remove the volume": refused(lambda s: s.dfs.remove_volume(s.name, data=True, snapshots=True)),
    "admin: remove the project": remove_project,
    "admin: link the name elsewhere": refused(lambda s: s.dfs.link_bucket(s.name, s.outside)),
    "admin: unlink the name": refused(lambda s: s.dfs.unlink_bucket(s.name)),
}


@pytest.mark.parametrize("is_linked", [False, True], ids=["plain", "linked"])
@pytest.mark.parametrize("attempt", ATTEMPTS)
def test_versions_in_compliance_mode_survive(servers, attempt, is_linked):
    scene = Scene(servers, is_linked)
    with os.fdopen(scene.held, "rb") as held:
        before = scene.state()
        if not attempt.startswith("open file"):
            held.close()
        ATTEMPTS[attempt](scene)
    assert scene.state() == before
    assert [data for data, *_ in before] == [b"old", DATA]
    scene.each_version("delete_object", **BYPASS)


@pytest.mark.parametrize("interface", ["s3", "s3 in parts", "http", "http in parts", "tree", "webdav", "mount"])
def test_the_default_retention_applies_to_every_interface(place, interface):
    bucket = place.bucket
    bucket.put("earlier", b"data")
    bucket.put("file", b"replaced")
    enable(bucket, Mode="COMPLIANCE", Days=2)
    place.via(interface).put("file", b"new")
    found = bucket.get_object(Key="file")
    assert (found["Body"].read(), found["ObjectLockMode"]) == (b"new", "COMPLIANCE")
    assert abs(found["ObjectLockRetainUntilDate"] - datetime.now(UTC) - timedelta(days=2)) < timedelta(minutes=5)
    assert error_of(bucket.delete_object, Key="file", VersionId=found["VersionId"], **BYPASS) == DENIED
    bucket.delete_object(Key="earlier", VersionId="null")


def test_a_file_that_only_grows_on_a_mount_is_one_retained_version(place):
    bucket, path = place.bucket, place.servers.mount / place.at("log")[1:]
    enable(bucket, Mode="COMPLIANCE", Days=1)
    with path.open("wb", buffering=0) as file:
        for piece in (b"a", b"b", DATA, b"c"):
            file.write(piece)
            os.fsync(file.fileno())
        assert len(versions_of(bucket, "log")) == 1
        os.pwrite(file.fileno(), b"A", 0)
        os.fsync(file.fileno())
    assert [bucket.get("log", VersionId=one)[:2] for one in versions_of(bucket, "log")] == [b"ab", b"Ab"]
    bucket.put_object_legal_hold(Key="log", LegalHold={"Status": "ON"})
    place.dfs.append(place.at("log"), b"d")
    assert len(versions_of(bucket, "log")) == 3


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 120])
def test_a_webdav_copy_over_a_tree_makes_versions_of_its_own_keys_only(place, count):
    bucket = place.bucket
    for number in range(count):
        bucket.put(f"source/inner/{number}", b"new")
    enable(bucket, Mode="COMPLIANCE", Days=1)
    old = bucket.put("target/inner/0", b"old")["VersionId"]
    assert place.dav().transfer("COPY", "source", "target") == 204
    assert len(bucket.listed(Prefix="target/inner/")) == count
    assert (bucket.get("target/inner/0"), bucket.get("target/inner/0", VersionId=old)) == (b"new", b"old")
    assert len(bucket.list_object_versions()["Versions"]) == 2 * count + 1


def test_copying_with_times_works_on_a_mount(place, tmp_path):
    enable(place.bucket, Mode="COMPLIANCE", Days=1)
    (tmp_path / "file").write_bytes(DATA)
    os.utime(tmp_path / "file", (1e9, 1e9))
    subprocess.run(["cp", "-a", tmp_path / "file", place.servers.mount / place.at("file")[1:]], check=True)
    found = place.bucket.get_object(Key="file")
    assert (found["Body"].read(), found["LastModified"].timestamp()) == (DATA, 1e9)


def test_every_kind_of_write_takes_the_lock_headers(bucket):
    lock = as_headers(GOVERNANCE) | {"ObjectLockLegalHoldStatus": "ON"}
    configure(bucket, Mode="COMPLIANCE", Years=1)
    bucket.put("put", b"data", **lock)
    bucket.copy_object(Key="copy", CopySource=f"{bucket.name}/put", **lock)
    upload = bucket.begin("parts", **lock)
    bucket.complete(upload, [bucket.part(upload, 1, b"data")])
    fields = {
        "x-amz-object-lock-mode": "governance",
        "x-amz-object-lock-retain-until-date": UNTIL.isoformat(),
        "x-amz-object-lock-legal-hold": "ON",
    }
    form = bucket.generate_presigned_post(Key="form", Fields=fields, Conditions=[{k: v} for k, v in fields.items()])
    assert requests.post(form["url"], form["fields"], files={"file": b"data"}, timeout=DEADLINE_S).ok
    for key in ("put", "copy", "parts", "form"):
        assert bucket.head_object(Key=key).items() >= lock.items()
    configure(bucket)
    bucket.copy_object(Key="plain", CopySource=f"{bucket.name}/put")
    bucket.put("put", b"new")
    for key in ("plain", "put"):
        assert error_of(bucket.get_object_retention, Key=key) == (404, "NoSuchObjectLockConfiguration")


def test_a_key_for_one_bucket_can_add_locks_but_not_lift_them(bucket, servers):
    limited = bucket.with_key(servers.dfs.create_s3_key(bucket.path))
    version = {"Key": "file", "VersionId": limited.put("file", b"data", **as_headers(GOVERNANCE))["VersionId"]}
    limited.put("file", b"new")
    limited.put_object_legal_hold(**version, LegalHold={"Status": "ON"})
    limited.put_object_tagging(**version, Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
    assert error_of(limited.put_object_legal_hold, **version, LegalHold={"Status": "OFF"}) == DENIED
    assert error_of(bucket.delete_object, **version, **BYPASS) == DENIED
    bucket.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
    assert error_of(limited.delete_object, **version, **BYPASS) == DENIED
    assert error_of(limited.put_object_retention, **version, Retention={}, **BYPASS) == DENIED
    assert error_of(bucket.delete_object, **version) == DENIED
    bucket.delete_object(**version, **BYPASS)
    assert len(versions_of(bucket, "file")) == 1


def test_a_policy_can_grant_and_deny_the_bypass(bucket, servers):
    key = servers.dfs.create_s3_key(bucket.path)
    version = {"Key": "file", "VersionId": bucket.put("file", b"data", **as_headers(GOVERNANCE))["VersionId"]}

    def set_policy(effect, principal, *actions):
        statement = {"Effect": effect, "Principal": principal, "Resource": f"arn:aws:s3:::{bucket.name}/*"}
        bucket.put_bucket_policy(Policy=json.dumps({"Statement": [statement | {"Action": actions}]}))

    set_policy("Deny", "*", "s3:BypassGovernanceRetention", "s3:PutObjectRetention")
    assert error_of(bucket.delete_object, **version, **BYPASS) == DENIED
    assert error_of(bucket.put_object, Key="other", **as_headers(COMPLIANCE)) == DENIED
    set_policy("Allow", {"AWS": key.access_key}, "s3:DeleteObjectVersion")
    assert error_of(bucket.with_key(key).delete_object, **version, **BYPASS) == DENIED
    set_policy("Allow", {"AWS": key.access_key}, "s3:DeleteObjectVersion", "s3:BypassGovernanceRetention")
    bucket.with_key(key).delete_object(**version, **BYPASS)
    assert versions_of(bucket, "file") == []


def test_a_version_can_be_deleted_when_its_retention_has_ended(bucket):
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=4)
    written = bucket.put("file", b"data", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    wait_until(lambda: bucket.raw("DELETE", f"file?versionId={written['VersionId']}").status == 204, "its end")
    assert datetime.now(UTC) > until
    bucket.delete_bucket()


def test_a_bad_lock_is_refused_and_stores_nothing(bucket, place):
    for headers in (
        {"x_amz_object_lock_mode": "COMPLIANCE"},
        {"x_amz_object_lock_retain_until_date": "2140-01-01T00:00:00Z"},
        {"x_amz_object_lock_mode": "forever", "x_amz_object_lock_retain_until_date": "2140-01-01T00:00:00Z"},
        {"x_amz_object_lock_mode": "COMPLIANCE", "x_amz_object_lock_retain_until_date": "2020-01-01T00:00:00Z"},
        {"x_amz_object_lock_mode": "COMPLIANCE", "x_amz_object_lock_retain_until_date": "next year"},
        {"x_amz_object_lock_legal_hold": "yes"},
    ):
        assert bucket.raw("PUT", "file", b"data", **headers).status == 400
        assert bucket.raw("POST", "file?uploads", **headers).status == 400
    assert error_of(bucket.put_object, Key="directory/", **as_headers(COMPLIANCE))[0] == 400
    for write in (place.bucket.put_object, place.bucket.create_multipart_upload):
        assert error_of(write, Key="file", **as_headers(COMPLIANCE)) == (400, "InvalidRequest")
    assert error_of(place.bucket.create_bucket, ObjectLockEnabledForBucket=True)[0] == 409
    assert bucket.listed() == place.bucket.listed() == []
    last = {"Mode": "GOVERNANCE", "RetainUntilDate": datetime(9999, 12, 31, 23, 59, 59, 123456, UTC)}
    bucket.put("file", b"data")
    bucket.put_object_retention(Key="file", Retention=last)
    assert bucket.get_object_retention(Key="file")["Retention"] == last
