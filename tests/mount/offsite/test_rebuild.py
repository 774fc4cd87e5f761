"""A cluster that was filled through every interface is backed up to MinIO, destroyed and rebuilt."""

import contextlib
import hashlib
import os
import shutil
import stat
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from msgspec.structs import replace

from dfs import HttpNameNode
from dfs.offsite import OffsiteJob
from tests.acls import ACCESS, CAPABILITY, DEFAULT, NET_RAW, acl_value
from tests.cluster.harness.minio import running_minio
from tests.cluster.harness.people import add_person, logged_in
from tests.cluster.harness.plain_http import read_file
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.s3_gateway import Bucket, running_gateway
from tests.cluster.harness.webdav_gateway import Dav, running_webdav, update
from tests.mount.offsite.site import kill_all, restic, wait_for_restic

PART = os.urandom(5 << 20)
ACL = acl_value("u::rwx,u:7:r--,g::r-x,m::r-x,o::---")
COLOUR = '<c:colour xmlns:c="urn:test">blue</c:colour>'
FLAGS = {"/posix/frozen": "trusted.dfs.immutable", "/posix/large": "user.dfs.replication"}


def tree_of(top):
    """Return everything that a program can see of a tree, except for inode numbers and times other than mtime."""
    found, first_names = {}, {}
    for path in sorted([top, *top.rglob("*")]):
        info, name = path.lstat(), str(path.relative_to(top))
        content = path.readlink() if path.is_symlink() else info.st_rdev
        if stat.S_ISREG(info.st_mode):
            content = hashlib.sha256(path.read_bytes()).hexdigest(), first_names.setdefault(info.st_ino, name)
        names = os.listxattr(path, follow_symlinks=False)
        attributes = {one: os.getxattr(path, one, follow_symlinks=False) for one in names}
        attributes.pop("user.dfs.object", None)  # it names the inode, and S3 shows what it holds
        found[name] = (oct(info.st_mode), info.st_uid, info.st_gid, info.st_mtime_ns, content, attributes)
    return found


def fill_by_mount(top):
    top.mkdir()
    os.setxattr(top, DEFAULT, ACL)
    for name in ("empty", "frozen", "program", "shared", "new\nline", os.fsdecode(b"\xff\xfe")):
        (top / name).write_bytes(os.fsencode(name) * (name != "empty"))
    (top / "large").write_bytes(PART)
    with (top / "sparse").open("wb") as file:
        file.seek(32 << 20)
        file.write(b"end")
    os.removexattr(top / "empty", ACCESS)
    os.chown(top / "program", 7, 8)
    (top / "program").chmod(0o6755)
    os.setxattr(top / "program", CAPABILITY, NET_RAW)
    os.setxattr(top / "shared", "user.note", b"\0binary")
    os.setxattr(top / "shared", "trusted.note", b"")
    os.utime(top / "shared", ns=(1, 1_234_567_890_123_456_789))
    (top / "hard").hardlink_to(top / "shared")
    (top / "link").symlink_to("/nowhere")
    os.lchown(top / "link", 9, 9)
    os.mkfifo(top / "fifo")
    os.mknod(top / "device", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    (top / "private").mkdir(0o500)
    top.parent.chmod(0o1775)


@contextlib.contextmanager
def interfaces(site, make_mount):
    (token := site.cluster.folder / "token").write_text(site.token)
    mount = make_mount(site.cluster.url, f"-otoken_file={token}")
    with (
        running_gateway(site.cluster, DFS_TOKEN=site.token) as s3,
        running_webdav(site.cluster, DFS_TOKEN=site.token) as webdav,
    ):
        yield SimpleNamespace(top=mount.path, s3=s3, webdav=webdav.url)
    mount.stop()


def fill(site, via):
    """Fill a cluster, and return the credentials of its clients."""
    dfs = site.dfs
    fill_by_mount(via.top / "posix")
    dfs.setxattr("/posix/frozen", FLAGS["/posix/frozen"], b"")
    dfs.setxattr("/posix/large", FLAGS["/posix/large"], b"1")
    dfs.add_group("design", directories="/teams/design")
    person = add_person(dfs, groups="design", quota=1 << 30)
    with logged_in(site.cluster.url, person) as own:
        own.write_text("/teams/design/plan", "by HTTP")
    dfs.makedirs("/lab")
    dfs.write_text("/lab/result", "42")
    (via.top / "result").hardlink_to(via.top / "lab/result")  # the project's border will run between them
    dfs.set_quota("/lab", 1 << 20, 100)
    dfs.set_snapshot_schedule("/lab", daily=3)
    dfs.makedirs("/cold")
    dfs.enable_erasure_coding("/cold", "2+1", force=True)
    dfs.create_volume("db", size=1 << 30, uid=999)
    dfs.write_text("/volumes/db/table", "rows")
    dfs.link_bucket("lab", "/lab")
    clients = SimpleNamespace(
        person=person, token=dfs.create_token("/lab", "rw").token, key=dfs.create_s3_key(), admin=site.token,
        link=urlsplit(dfs.share("/lab/result").url).path,
    )  # fmt: skip
    cors = [{"origins": ["https://example.org"], "methods": ["GET"]}]
    dfs.create_bucket("media", cors=cors, tags={"team": "web"}, lifecycle={"rules": [{"days": 30}]})
    dfs.set_bucket_public("media")
    bucket = Bucket(via.s3, clients.key, "media")
    bucket.put("a/small", b"by S3", ContentType="text/x-test", Metadata={"colour": "red"}, Tagging="kind=small")
    upload = {"Key": "parts", "UploadId": bucket.create_multipart_upload(Key="parts")["UploadId"]}
    parts = [{"PartNumber": n, "ETag": bucket.upload_part(PartNumber=n, Body=PART, **upload)["ETag"]} for n in (1, 2)]
    bucket.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)
    dav = Dav(via.webdav, "/lab", clients.token)
    dav.put("dav", b"by WebDAV")
    assert dav.status("PROPPATCH", "dav", update(COLOUR)) == 207
    return clients


def state_of(site, via, clients):
    """Return what the old clients see of a cluster, with their old credentials."""
    url, bucket = site.cluster.url, Bucket(via.s3, clients.key, "media")
    fields = "ETag", "ContentType", "Metadata", "LastModified", "ContentLength"
    with HttpNameNode(url, token=clients.admin) as dfs, HttpNameNode(url, token=clients.token) as lab:
        with logged_in(url, clients.person) as own:
            plan = own.read_text("/teams/design/plan")
        with pytest.raises(PermissionError):
            lab.read_bytes("/posix/shared")
        return {
            "tree": tree_of(via.top),
            "reads": (plan, lab.read_text("/lab/result"), read_file(url, clients.link).body, bucket.get("a/small")),
            "flags": {path: dfs.getxattr(path, name) for path, name in FLAGS.items()},
            "objects": {key: [bucket.head_object(Key=key)[field] for field in fields] for key in ("a/small", "parts")},
            "tags": bucket.get_object_tagging(Key="a/small")["TagSet"],
            "property": Dav(via.webdav, "/lab", clients.token).find("dav").popitem()[1]["{urn:test}colour"].text,
            "people": (dfs.users(), dfs.groups()),
            "buckets": [dfs.bucket(one.name) for one in dfs.buckets()],
            "quotas": {one.path: (one.max_bytes, one.max_files, one.files) for one in dfs.projects()},
            "schedules": [replace(one, last_ns=None) for one in dfs.snapshot_schedules().schedules],
            "links": dfs.shares(),
            "volumes": [(one.name, one.subdir, one.access, one.uid) for one in dfs.volumes()],
            "erasure": dfs.erasure_status().policies,
            "jobs": [one.job for one in dfs.offsite_jobs()],
        }


def test_destroyed_cluster_is_rebuilt_from_minio(make_site, make_mount, tmp_path):
    old = make_site(3)
    with running_minio(tmp_path) as minio:
        repository = f"s3:{minio.url}/backups"
        with interfaces(old, make_mount) as via:
            clients = fill(old, via)
            old.run("add", "cloud", repository, "--at", "02:30", "--keep-daily", "5")
            before = state_of(old, via, clients)
        old.runner.back_up("cloud")
        assert "has files" in old.fail("restore", "cloud")
        for server in old.cluster.servers:
            server.kill()
        shutil.rmtree(tmp_path / "cache")

        new = make_site(3, is_open=True)
        new.run("restore", repository)
        new.use_token(clients.admin)
        restic(repository, "restore", "latest", "--tag=dfs-complete", "--target", tmp_path / "plain")
    with interfaces(new, make_mount) as via:
        after = state_of(new, via, clients)
        assert (via.top / "posix/sparse").stat().st_blocks < 16 << 11
    for subject, expected in before.items():
        assert after[subject] == expected, subject
    assert tree_of(tmp_path / "plain/files") == before["tree"]
    assert (new.findings(), new.leftovers()) == (set(), [])
    wait_until(lambda: new.dfs.fsck().healthy, "the rebuilt cluster is healthy")


def test_killed_rebuild_resumes_with_the_same_backup(make_site, tmp_path):
    old, new, repository = make_site(), make_site(), str(tmp_path / "repository")
    files = {f"/{number}": os.urandom(1 << 20) for number in range(4)}
    for path, content in files.items():
        old.dfs.write_bytes(path, content)
    old.run("add", "cloud", repository)
    old.runner.back_up("cloud")
    process = new.start("restore", repository, RESTIC_OPTIONS="--limit-download 256")
    wait_for_restic(process, "restore")
    wait_until(lambda: new.dfs.ls("/"), "the first file appears")
    kill_all(process)
    assert new.findings() == {"rebuild_unfinished"}
    old.dfs.write_bytes("/later", b"")
    later = old.runner.back_up("cloud").backup
    assert "finish that rebuild" in new.fail("restore", repository, "--backup", later[:8])
    new.run("restore", repository)
    assert {one.path: new.dfs.read_bytes(one) for one in new.dfs.ls("/")} == files
    assert (new.findings(), new.leftovers()) == (set(), [])
    assert "has files" in new.fail("restore", repository)


def test_rebuild_that_skips_a_setting_fails_and_can_be_repeated(make_site, tmp_path):
    old, new, repository = make_site(), make_site(is_open=True), str(tmp_path / "repository")
    for site, size in ((old, 1 << 20), (new, 1 << 30)):
        site.dfs.makedirs("/lab")
        site.dfs.set_quota("/lab", size)
    old.dfs.write_text("/lab/result", "42")
    old.runner.add(OffsiteJob(name="cloud", repository=repository))
    old.runner.back_up("cloud")
    new.use_token(old.token)  # an open cluster ignores it, and must not stay open while the files return
    assert "not restored: project /lab" in new.fail("restore", repository)
    assert "rebuild" in [one.name for one in new.dfs.tokens()]
    assert new.findings() == {"rebuild_unfinished"}
    new.dfs.set_quota("/lab", 1 << 20)
    new.run("restore", repository)
    assert (new.findings(), new.dfs.read_text("/lab/result")) == (set(), "42")
