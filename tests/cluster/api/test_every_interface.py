"""The contract of the file operations: the same scenarios through HTTP, S3, WebDAV and, where they apply, a mount."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cached_property
from itertools import count, takewhile
from pathlib import Path
from typing import Any

import pytest
import requests

from dfs import HttpNameNode
from tests.acls import acl_value
from tests.cluster.harness.interfaces import (
    S3,
    Http,
    HttpInParts,
    Mounted,
    Refused,
    S3InParts,
    Tree,
    WebDav,
    make_tree,
    read,
)
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.cluster.harness.s3_gateway import Bucket, running_gateway
from tests.cluster.harness.webdav_gateway import Dav, running_webdav
from tests.mount.real_mount import Mount

MIB = 1 << 20
ACL = "system.posix_acl_access"
CAPABILITY = bytes([1, 0, 0, 2, 0, 4]) + bytes(14)
PROTOCOLS = ("http", "s3", "webdav")
WRITERS = (*PROTOCOLS, "http in parts", "s3 in parts")
MOVERS = ("http", "webdav")


def through(*names: str) -> Any:
    return pytest.mark.parametrize("interface", names)


class Servers:
    """A cluster with both gateways and, once a test needs it, a mount."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._stack = stack
        self.cluster = Cluster(folder, 2, DFS_GARBAGE_DELAY="1", DFS_AUTO_SNAPSHOTS="false")
        stack.callback(self.cluster.stop)
        self.cluster.start()
        self.s3 = stack.enter_context(running_gateway(self.cluster))
        self.webdav = stack.enter_context(running_webdav(self.cluster))
        with HttpNameNode(self.cluster.url) as anybody:
            self.token = anybody.create_token(rights="admin").token
        self.dfs = stack.enter_context(HttpNameNode(self.cluster.url, token=self.token))
        self.key = self.dfs.create_s3_key()

    @cached_property
    def mount(self) -> Path:
        if os.geteuid() != 0 or not os.access("/dev/fuse", os.R_OK | os.W_OK):
            pytest.skip("needs root and /dev/fuse")
        (token := self.cluster.folder / "token").write_text(self.token)
        mount = Mount(self.cluster.url, self.cluster.folder / "mount", "-o", f"token_file={token}")
        self._stack.callback(mount.clean_up)
        mount.start()
        return mount.path


class Place:
    """A new bucket. `dfs` and `at` reach it as root, to prepare and to check."""

    def __init__(self, servers: Servers) -> None:
        self.servers, self.dfs = servers, servers.dfs
        self.bucket = Bucket.create(servers.s3, servers.key)

    def at(self, path: str) -> str:
        return f"{self.bucket.path}/{path}"

    def dav(self, token: str = "") -> Dav:
        return Dav(self.servers.webdav.url, self.bucket.path, token or self.servers.token)

    def via(self, interface: str, **limits: Any) -> Any:
        """Return an interface, for a client whose token has these limits."""
        if interface == "mount":
            return Mounted(self.servers.mount / self.bucket.path[1:])
        if interface.startswith("s3"):
            bucket = self.bucket.with_key(self.dfs.create_s3_key(**limits)) if limits else self.bucket
            return S3(bucket) if interface == "s3" else S3InParts(bucket)
        token = self.dfs.create_token(**limits).token if limits else self.servers.token
        if interface == "webdav":
            return WebDav(self.dav(token))
        kind = {"http": Http, "http in parts": HttpInParts, "tree": Tree}[interface]
        return kind(self.servers.cluster.url, self.bucket.path, token)

    def described(self, top: str) -> dict[str, Any]:
        """Return all that a move must keep, for each path below `top`."""
        found = {}
        for entry in self.via("http").send("GET", top).json()["entries"]:
            name = entry["name"]
            found[name] = [entry.get(field) for field in ("type", "mode", "uid", "gid", "nlink", "size", "mtime_ns")]
            if entry["type"] == "directory":
                found[f"{name}/"] = self.described(f"{top}/{name}"), self.dfs.listxattr(self.at(f"{top}/{name}"))
        return found


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with ExitStack() as stack:
        made = Servers(tmp_path_factory.mktemp("cluster"), stack)
        yield made
        assert made.dfs.fsck().problems == ()
        assert made.s3.troubles() == []


@pytest.fixture
def place(servers: Servers) -> Place:
    return Place(servers)


def status_of(change: Callable[..., object], *arguments: object, **headers: str) -> int:
    with pytest.raises(Refused) as raised:
        change(*arguments, **headers)
    return raised.value.status


# Reading and writing


@through(*WRITERS, "mount")
def test_what_one_interface_writes_all_others_read(place: Place, interface: str) -> None:
    for size in (0, 5, 300_000, 17 * MIB):
        data = os.urandom(size)
        place.via(interface).put("file", data)
        assert [read(place.via(other), "file") == data for other in PROTOCOLS] == [True] * 3


@through(*PROTOCOLS, "mount")
def test_a_copy_is_independent_and_a_deleted_file_is_gone(place: Place, interface: str) -> None:
    via, data = place.via(interface), os.urandom(300_000)
    via.put("one", data)
    via.copy("one", "other")
    via.delete("one")
    assert read(via, "other") == data
    assert status_of(read, via, "one") == 404


@through(*WRITERS)
def test_conditions_are_checked_with_the_change(place: Place, interface: str) -> None:
    via = place.via(interface)
    via.put("file", b"first", If_None_Match="*")
    etag = via.etag("file")
    assert status_of(via.put, "file", b"x", If_None_Match="*") == 412
    via.put("file", b"second", If_Match=etag)
    assert status_of(via.put, "file", b"x", If_Match=etag) == 412
    assert read(via, "file") == b"second"


@through(*PROTOCOLS)
def test_a_token_stays_in_its_directory(place: Place, interface: str) -> None:
    place.dfs.mkdir(place.at("mine"))
    place.dfs.write_bytes(place.at("secret"), b"secret")
    via = place.via(interface, path=place.at("mine"))
    via.put("mine/file", b"data")
    assert status_of(via.put, "secret", b"x") == status_of(via.delete, "secret") == 403
    assert status_of(via.copy, "secret", "mine/copy") == status_of(via.copy, "mine/file", "secret") == 403
    assert status_of(read, via, "secret") == 403


@through(*PROTOCOLS, "http in parts")
def test_an_oversized_upload_is_refused_before_its_body(place: Place, interface: str) -> None:
    place.dfs.mkdir_project(place.at("small"), max_bytes=MIB)
    assert status_of(place.via(interface).announce, "huge", 4 << 40) == 507
    assert status_of(place.via(interface).announce, "small/file", 2 * MIB) == 507


@through(*PROTOCOLS, "mount")
def test_a_download_ends_with_the_version_that_it_began_with(place: Place, interface: str) -> None:
    via, data, namenode = place.via(interface), os.urandom(48 * MIB), place.servers.cluster.namenode
    place.dfs.write_bytes(place.at("film"), data)
    with via.open("film") as download:
        first = download.read(MIB)
        place.dfs.write_bytes(place.at("film"), b"new")
        for _ in range(2):  # the old blocks were due for deletion before the second of these
            place.dfs.write_bytes(place.at("garbage"), os.urandom(MIB))
            collections = namenode.log.read_text().count("garbage collected")
            place.dfs.rm(place.at("garbage"))
            wait_until(lambda seen=collections: namenode.log.read_text().count("garbage collected") > seen, "collected")
        assert first + download.read() == data


# Replacing


@through(*WRITERS, "tree", "mount")
def test_replacing_a_file_leaves_its_other_links_alone(place: Place, interface: str) -> None:
    place.dfs.write_bytes(place.at("today"), b"old")
    place.dfs.ln(place.at("today"), place.at("monday"))
    link = place.dfs.share(place.at("today"))
    place.via(interface).put("today", b"new")
    assert [place.dfs.read_bytes(place.at(name)) for name in ("today", "monday")] == [b"new", b"old"]
    assert place.dfs.stat(place.at("monday")).nlink == 1
    assert requests.get(link.url, timeout=30).content == b"new"


@through(*PROTOCOLS)
def test_a_copy_replaces_its_target_too(place: Place, interface: str) -> None:
    place.dfs.write_bytes(place.at("source"), b"new")
    place.dfs.write_bytes(place.at("today"), b"old")
    place.dfs.chmod(place.at("today"), 0o600)
    place.dfs.ln(place.at("today"), place.at("monday"))
    place.via(interface).copy("source", "today")
    assert [place.dfs.read_bytes(place.at(name)) for name in ("today", "monday")] == [b"new", b"old"]
    assert place.dfs.stat(place.at("today")).mode == 0o600


@through("http", "webdav")
def test_a_users_copy_of_a_setuid_program_is_not_setuid(place: Place, interface: str) -> None:
    dfs, path = place.dfs, place.at("program")
    dfs.chmod(place.bucket.path, 0o777)
    dfs.write_bytes(path, b"code")
    dfs.setxattr(path, ACL, acl_value("u::rwx,u:7:r-x,g::---,m::r-x,o::r-x"))
    dfs.chmod(path, 0o4755)
    place.via(interface, uid=1000, gid=1000).copy("program", "copy")
    copy = dfs.stat(place.at("copy"))
    assert (copy.uid, copy.mode, dfs.getxattr(place.at("copy"), ACL)) == (1000, 0o755, dfs.getxattr(path, ACL))


@through(*WRITERS, "tree")
def test_a_replaced_file_keeps_its_settings(place: Place, interface: str) -> None:
    dfs, path = place.dfs, place.at("file")
    place.bucket.put("file", b"old", Metadata={"about": "old"})
    dfs.chown(path, 1000, 1001)
    kept = {"user.color": b"red", "user.dfs.replication": b"1", ACL: acl_value("u::rw-,u:7:r--,g::---,m::r--,o::---")}
    for name, value in (kept | {"security.capability": CAPABILITY}).items():
        dfs.setxattr(path, name, value)
    token = place.dav().lock("file")
    with dfs.watch(path) as events:
        place.via(interface).put("file", b"new", **({"If": f"({token})"} if interface == "webdav" else {}))
        assert next(events).kind == "changed"
    after = dfs.stat(path)
    assert (after.uid, after.gid, after.mode) == (1000, 1001, 0o640)
    assert {name: dfs.getxattr(path, name) for name in kept} == kept
    assert "security.capability" not in dfs.listxattr(path)
    assert place.bucket.head_object(Key="file")["Metadata"] == {}
    assert place.dav().status("PUT", "file", b"x") == 423
    place.dav().unlock("file", token)


@through(*WRITERS, "tree")
def test_replacing_needs_the_permission_to_write_the_file(place: Place, interface: str) -> None:
    dfs, via = place.dfs, place.via(interface, uid=1000, gid=1000)
    dfs.chmod(place.bucket.path, 0o755)
    dfs.mkdir(place.at("open"))
    dfs.chmod(place.at("open"), 0o777)
    for name, mode in (("writable", 0o4666), ("open/protected", 0o644), ("immutable", 0o666)):
        dfs.write_bytes(place.at(name), b"old")
        dfs.chmod(place.at(name), mode)
    dfs.setxattr(place.at("immutable"), "trusted.dfs.immutable", b"")
    via.put("writable", b"new")
    after = dfs.stat(place.at("writable"))
    assert (after.uid, after.mode, dfs.read_bytes(place.at("writable"))) == (0, 0o666, b"new")
    assert [status_of(via.put, name, b"x") for name in ("open/protected", "immutable", "new")] == [403] * 3
    via.put("open/own", b"new")
    assert dfs.stat(place.at("open/own")).uid == 1000
    dfs.removexattr(place.at("immutable"), "trusted.dfs.immutable")


@through(*WRITERS, "tree")
def test_a_running_program_is_not_replaced(place: Place, interface: str) -> None:
    program = place.via("mount").top / "cat"
    shutil.copy(shutil.which("cat"), program)
    with subprocess.Popen([program], stdin=subprocess.PIPE):
        assert status_of(place.via(interface).put, "cat", b"x") == (423 if interface == "webdav" else 409)
    place.via(interface).put("cat", b"x")


@through(*PROTOCOLS, "tree")
def test_a_file_that_fills_its_quota_can_be_replaced(place: Place, interface: str) -> None:
    place.dfs.mkdir_project(place.at("full"), max_bytes=1000, max_files=2)
    via = place.via(interface)
    for _ in range(5):
        via.put("full/file", os.urandom(1000))
    assert status_of(via.put, "full/file", bytes(1001)) == 507


@through(*WRITERS)
def test_a_snapshot_keeps_the_replaced_file(place: Place, interface: str) -> None:
    place.via(interface).put("file", b"old")
    place.dfs.create_snapshot(place.bucket.path, "before")
    place.via(interface).put("file", b"new")
    assert place.dfs.read_bytes(place.at(".snapshots/before/file")) == b"old"


def test_a_snapshot_does_not_have_an_upload_that_ends_after_it(place: Place) -> None:
    http = place.via("http")
    upload = http.send("POST", "file?op=upload").json()["upload"]
    http.send("POST", f"file?op=part&upload={upload}&offset=0", b"data")
    place.dfs.create_snapshot(place.bucket.path, "during")
    http.send("POST", f"file?op=commit&upload={upload}&size=4")
    http.delete("file")
    assert place.dfs.ls(place.at(".snapshots/during")) == []
    assert place.dfs.fsck().problems == ()


# Moving across the border of a project


@through(*MOVERS, "mount")
@pytest.mark.parametrize("files", [1, 250], ids=["small", "large"])
def test_a_tree_moves_into_a_project_and_out_again(place: Place, interface: str, files: int, tmp_path: Path) -> None:
    dfs, via = place.dfs, place.via(interface)
    dfs.mkdir_project(place.at("team"), max_bytes=MIB)
    make_tree(dfs, tmp_path / "tree", place.at("tree"), files)
    before = place.described("tree")
    via.move("tree", "team/tree")
    assert dfs.read_bytes(place.at("team/tree/a")) == (tmp_path / "tree/a").read_bytes()
    via.move("team/tree", "back")
    assert [entry.name for entry in dfs.ls(place.bucket.path)] == ["back", "team"]
    assert dfs.ls(place.at("team")) == []
    assert interface == "mount" or place.described("back") == before  # Python's `move` keeps no owner or hard link


@through(*MOVERS)
def test_a_moved_file_replaces_its_target_unless_the_quota_is_full(place: Place, interface: str) -> None:
    dfs, via = place.dfs, place.via(interface)
    dfs.mkdir_project(place.at("team"), max_bytes=1000)
    for name, size in (("team/plan", 800), ("fits", 900), ("too-large", 1001)):
        dfs.write_bytes(place.at(name), bytes(size))
    assert status_of(via.move, "too-large", "team/plan") == 507
    assert [dfs.stat(place.at(name)).size for name in ("too-large", "team/plan")] == [1001, 800]
    via.move("fits", "team/plan")
    assert (dfs.exists(place.at("fits")), dfs.stat(place.at("team/plan")).size) == (False, 900)


@through(*MOVERS)
def test_a_moved_object_keeps_its_etag(place: Place, interface: str) -> None:
    s3 = place.via("s3")
    place.dfs.mkdir_project(place.at("team"))
    s3.put("file", b"data")
    etag = s3.etag("file")
    place.via(interface).move("file", "team/file")
    assert s3.etag("team/file") == etag


@through(*MOVERS)
@pytest.mark.parametrize("obstacle", ["quota", "settings", "permission"])
def test_a_large_move_that_fails_changes_nothing(place: Place, interface: str, obstacle: str, tmp_path: Path) -> None:
    dfs = place.dfs
    dfs.mkdir_project(place.at("team"), max_files=200 if obstacle == "quota" else None)
    make_tree(dfs, tmp_path / "tree", place.at("tree"), 250)
    for path in (place.bucket.path, place.at("team"), place.at("tree")):
        dfs.chmod(path, 0o777)
    if obstacle == "settings":
        dfs.link_bucket(f"{place.bucket.name}-linked", place.at("tree/sub/empty"))
    via = place.via(interface, **({"uid": 7, "gid": 7} if obstacle == "permission" else {}))
    before = place.described("tree")
    refusal = {"quota": 507, "permission": 403, "settings": 409 if interface == "http" else 502}[obstacle]
    assert status_of(via.move, "tree", "team/tree") == refusal
    assert (place.described("tree"), dfs.ls(place.at("team"))) == (before, [])


def test_no_write_is_lost_while_a_large_tree_moves(place: Place, tmp_path: Path) -> None:
    dfs, http, written = place.dfs, place.via("http"), []
    dfs.mkdir_project(place.at("team"))
    make_tree(dfs, tmp_path / "tree", place.at("tree"), 1000)
    with ThreadPoolExecutor(1) as pool:
        moving = pool.submit(http.move, "tree", "team/tree")
        for number in count():
            if moving.done():
                break
            try:
                http.put(f"tree/0-{number}", b"data")
                written.append(f"0-{number}")
            except Refused:  # it has moved
                break
    home = "tree" if moving.exception() else "team/tree"
    assert {entry.name for entry in dfs.ls(place.at(home))} >= {*written, "a"}
    assert len(dfs.ls(place.at("team"))) == (home == "team/tree") != dfs.exists(place.at("tree"))


def start_large_move(place: Place, pool: ThreadPoolExecutor, tmp_path: Path, **headers: str) -> tuple[Any, str]:
    """Start moving `tree` into `team`, and return that with the hidden name, once the file `a` is copied to it."""
    dfs = place.dfs
    dfs.mkdir_project(place.at("team"))
    make_tree(dfs, tmp_path / "tree", place.at("tree"), 4000)
    moving = pool.submit(place.via("http").send, "POST", f"tree?op=rename&to={place.at('team/tree')}", **headers)
    while not (entries := dfs.ls(place.at("team"))):
        assert not moving.done() or moving.result()
    return moving, f"team/{entries[0].name}"


@pytest.mark.slow
def test_a_large_move_fails_if_a_file_of_its_copy_is_deleted(place: Place, tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as pool:
        moving, hidden = start_large_move(place, pool, tmp_path)
        place.bucket.delete_object(Key=f"{hidden}/a")  # as `aws s3 sync --delete` does
    assert status_of(moving.result) == 409
    assert (place.dfs.exists(place.at("tree/a")), place.dfs.ls(place.at("team"))) == (True, [])


@pytest.mark.slow
def test_a_retry_during_a_large_move_gets_the_same_answer(place: Place, tmp_path: Path) -> None:
    identified = {"X_DFS_Request_Id": os.urandom(16).hex()}
    with ThreadPoolExecutor(1) as pool:
        moving, _ = start_large_move(place, pool, tmp_path, **identified)
        again = place.via("http").send("POST", f"tree?op=rename&to={place.at('team/tree')}", **identified)
    assert again.json() == moving.result().json()
    assert [entry.name for entry in place.dfs.ls(place.at("team"))] == ["tree"]


@pytest.mark.slow
def test_a_crash_during_a_large_move_leaves_no_copy(tmp_path: Path) -> None:
    (tmp_path / "cluster").mkdir()
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        place = Place(Servers(tmp_path / "cluster", stack))
        start_large_move(place, pool, tmp_path)
        place.servers.cluster.namenode.kill()
        place.servers.cluster.namenode.start()
        wait_until(lambda: place.dfs.ls(place.at("team")) == [], "the copy is removed")
        assert len(place.dfs.ls(place.at("tree/sub"))) == 4002
        assert place.dfs.fsck().problems == ()


@through(*MOVERS)
@pytest.mark.parametrize("moved", ["logs", "logs/today"])
def test_nothing_crosses_a_border_while_a_program_writes_it(place: Place, interface: str, moved: str) -> None:
    via, top = place.via(interface), place.via("mount").top
    place.dfs.mkdir_project(place.at("team"))
    (top / "logs").mkdir()
    with (top / "logs/today").open("wb", buffering=0) as log:
        log.write(b"first ")
        assert status_of(via.move, moved, "team/moved") == (423 if interface == "webdav" else 409)
        log.write(b"second")
    via.move(moved, "team/moved")
    assert place.dfs.read_bytes(place.at("logs/today".replace(moved, "team/moved"))) == b"first second"


def test_a_program_cannot_create_files_in_a_directory_that_has_crossed_a_border(place: Place) -> None:
    top = place.via("mount").top
    place.dfs.mkdir_project(place.at("team"))
    (top / "tree/sub").mkdir(parents=True)
    with ExitStack() as stack:
        stack.callback(os.close, directory := os.open(top / "tree/sub", os.O_RDONLY))
        events = stack.enter_context(place.dfs.watch(place.bucket.path))
        place.via("http").move("tree", "team/tree")
        with pytest.raises(FileNotFoundError):
            os.close(os.open("late", os.O_CREAT | os.O_WRONLY, dir_fd=directory))
        place.dfs.mkdir(place.at("end"))
        seen = {(one.kind, one.path) for one in takewhile(lambda one: one.path != place.at("end"), events)}
    assert seen >= {("deleted", place.at("tree")), ("created", place.at("team/tree"))}


@pytest.mark.slow
def test_a_program_cannot_write_in_the_source_of_a_large_move(place: Place, tmp_path: Path) -> None:
    top = place.via("mount").top
    place.dfs.mkdir_project(place.at("team"))
    make_tree(place.dfs, tmp_path / "tree", place.at("tree"), 4000)
    directory = os.open(top / "tree/sub", os.O_RDONLY)
    try:
        place.via("http").move("tree", "team/tree")
        with pytest.raises(OSError, match=r"No such file|Stale file handle"):
            os.close(os.open("late", os.O_CREAT | os.O_WRONLY, dir_fd=directory))
    finally:
        os.close(directory)
    (top / "team/tree/sub/late").write_bytes(b"kept")
    assert place.dfs.read_bytes(place.at("team/tree/sub/late")) == b"kept"


def test_a_long_file_moves_while_a_mount_has_it_cached(place: Place) -> None:
    top, http = place.via("mount").top, place.via("http")
    place.dfs.mkdir_project(place.at("team"))
    with (top / "long").open("wb", buffering=0) as file:
        for number in range(600):
            os.pwrite(file.fileno(), b"x", number << 26)
    place.dfs.stat(place.at("long"))  # ends the mount's exclusive lease
    with ThreadPoolExecutor(1) as pool:
        moving = pool.submit(http.move, "long", "team/long")
        while not moving.done():
            (top / "long").exists()
    moving.result()
    assert [entry.name for entry in place.dfs.ls(place.at("team"))] == ["long"]


def test_a_file_too_long_for_one_transaction_is_joined_copied_and_moved(place: Place) -> None:
    bucket, http, piece = place.bucket, place.via("http"), os.urandom(MIB // 32)
    upload = http.send("POST", "sparse?op=upload").json()["upload"]
    for number in range(160):
        http.send("POST", f"sparse?op=part&upload={upload}&offset={number * 2 * len(piece)}", piece)
    http.send("POST", f"sparse?op=commit&upload={upload}&size={10 * MIB}&holes={5 * MIB}")
    upload, source = bucket.begin("long"), f"{bucket.name}/sparse"
    copied = {n: bucket.upload_part_copy(**upload, PartNumber=n, CopySource=source) for n in range(1, 10, 2)}
    bucket.complete(upload, [{"PartNumber": n, "ETag": one["CopyPartResult"]["ETag"]} for n, one in copied.items()])
    place.dfs.mkdir_project(place.at("team"))
    for interface in PROTOCOLS:
        place.via(interface).copy("long", interface)
    http.move("long", "team/moved")
    expected = (piece + bytes(len(piece))) * 160 * 5
    assert [bucket.get(name) == expected for name in (*PROTOCOLS, "team/moved")] == [True] * 4


# Prefixes


@pytest.mark.parametrize("setting", ["owner", "mode", "replication", "attribute", "share link", "quota", "none"])
@pytest.mark.parametrize("keys", [["p/q/a"], ["p/", "p/a"]], ids=["prefix", "marker"])
def test_an_emptied_prefix_stays_only_for_its_settings(place: Place, setting: str, keys: list[str]) -> None:
    dfs, bucket, path = place.dfs, place.bucket, place.at("p")
    for key in keys:
        bucket.put(key, b"")
    {
        "owner": lambda: dfs.chown(path, 1000, 1000),
        "mode": lambda: dfs.chmod(path, 0o700),
        "replication": lambda: dfs.setxattr(path, "user.dfs.replication", b"1"),
        "attribute": lambda: dfs.setxattr(path, "user.color", b"red"),
        "share link": lambda: dfs.share(path),
        "quota": lambda: dfs.set_quota(path, max_bytes=MIB),
        "none": lambda: None,
    }[setting]()
    for key in keys:
        bucket.delete_object(Key=key)
    assert dfs.exists(path) == (setting != "none")
    assert bucket.list_objects_v2()["KeyCount"] == bucket.list_objects_v2(Delimiter="/")["KeyCount"] == 0


def test_deleting_every_key_of_a_tree_leaves_an_empty_listing(place: Place) -> None:
    dfs, bucket = place.dfs, place.bucket
    for directory in ("a/b/c", "a/empty", "d"):
        dfs.makedirs(place.at(directory))
    for file in ("a/b/c/file", "a/file", "d/file"):
        dfs.write_bytes(place.at(file), b"data")
    for key in bucket.listed():
        bucket.delete_object(Key=key)
    assert bucket.list_objects_v2()["KeyCount"] == bucket.list_objects_v2(Delimiter="/")["KeyCount"] == 0
    assert dfs.isdir(place.at("d"))
    bucket.put("d/again", b"data")
    assert bucket.list_objects_v2(Delimiter="/")["CommonPrefixes"] == [{"Prefix": "d/"}]
    bucket.delete_object(Key="d/again")
    bucket.delete_bucket()
