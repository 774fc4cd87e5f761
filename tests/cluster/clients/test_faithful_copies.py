"""`-a`, holes, awkward destinations, and the batches behind tree copies."""

from __future__ import annotations

import errno
import os
import shutil
import stat
import struct
import subprocess
import sys
from pathlib import Path
from random import Random

import msgspec
import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.client.trees import copier
from dfslib.client.trees.remote_side import RemoteSide
from dfslib.model import FileType
from dfslib.wire.trees import Action, Batch, Change, Metadata
from tests.cluster.clients.test_two_trees import ODD, dfs, ok, run
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.unit.cli.command import Run

__all__ = ["dfs", "run"]

as_root = pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("rsync"), reason="needs root and rsync")
NAMES = [*ODD, "a", "A", "b", "cafe\u0301"]
MIB = 1 << 20


def rsync_differences(a, b):
    command = ["rsync", "-aHXS", "--dry-run", "--checksum", "--delete", "--itemize-changes", "-@-1", f"{a}/", f"{b}/"]
    return subprocess.run(command, capture_output=True, check=True).stdout.splitlines()


def entries(top):
    return sorted(Path(folder, name) for folder, folders, files in os.walk(top) for name in folders + files)


def link_groups(top):
    """rsync does not report hard links that only the destination has."""
    groups = {}
    for path in entries(top):
        groups.setdefault(path.lstat().st_ino, []).append(path.relative_to(top))
    return sorted(groups.values())


def write_sparse(path, size, offsets):
    with path.open("wb") as file:
        file.truncate(size)
        for offset in offsets:
            file.seek(offset)
            file.write(b"data" * 1024)


def change_attributes(random, path):
    is_link = path.is_symlink()
    if random.random() < 0.5:
        os.chown(path, random.choice([0, 1234]), random.choice([0, 4321]), follow_symlinks=False)
    if not is_link:
        path.chmod(random.choice([0o644, 0o555, 0o700, 0o4755, 0o2775, 0o1777, 0]))
    name = (
        random.choice(["user.a", "user.b", "trusted.c"])
        if not is_link and (path.is_file() or path.is_dir())
        else "trusted.c"
    )
    if name in os.listxattr(path, follow_symlinks=False):
        os.removexattr(path, name, follow_symlinks=False)
    elif random.random() < 0.5:
        os.setxattr(path, name, random.randbytes(random.randrange(20)), follow_symlinks=False)
    os.utime(path, ns=(0, random.randrange(2 * 10**18)), follow_symlinks=False)


def change(random, top):
    present = entries(top)
    if random.random() < 0.3:
        change_attributes(random, random.choice([top, *present]))
        return
    folders = [top, *(path for path in present if stat.S_ISDIR(path.lstat().st_mode))]
    path = random.choice(folders) / random.choice(NAMES)
    if path in folders:
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
    others = [one for one in entries(top) if one not in folders]
    match random.randrange(10):
        case 0 | 1:
            path.mkdir()
        case 2:
            path.symlink_to(random.choice(NAMES))
        case 3:
            os.mknod(path, random.choice([stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR]), os.makedev(1, 3))
        case 4 | 5 if others:
            os.link(random.choice(others), path, follow_symlinks=False)
        case 6:
            write_sparse(path, 4 * MIB, [random.randrange(1000) * 4096 for _ in range(random.randrange(3))])
        case 7 if files := [one for one in others if stat.S_ISREG(one.lstat().st_mode)]:
            random.choice(files).write_bytes(random.randbytes(10))
            return
        case _:
            path.write_bytes(random.randbytes(random.choice([0, 10, 5000, 200_000])))
    change_attributes(random, path)


@as_root
@pytest.mark.parametrize("seed", range(4))
def test_a_random_tree_survives_sync_in_and_out(run: Run, tmp_path, monkeypatch, seed):
    random = Random(seed)
    if seed % 2:
        monkeypatch.setattr(copier, "_POSTPONED_MAX", 3)
    first, last = tmp_path / "first", tmp_path / "last"
    first.mkdir()
    for _ in range(3):
        for _ in range(50):
            change(random, first)
        for a, b in (("first", "dfs:/1"), ("dfs:/1", "dfs:/2"), ("dfs:/2", "last")):
            ok(run("sync", "-a", "--delete", a, b))
            assert ok(run("sync", "-a", "--delete", "--dry-run", a, b)) == ""
        assert rsync_differences(first, last) == []
        assert link_groups(last) == link_groups(first)
        for path in entries(first):
            assert (last / path.relative_to(first)).lstat().st_blocks <= path.lstat().st_blocks + 16
        for _ in range(10):
            change(random, last)


@as_root
@pytest.mark.parametrize("is_python", [False, True])
def test_put_cp_and_get_keep_everything(run: Run, dfs: HttpNameNode, tmp_path, is_python):
    random = Random(7)
    (first := tmp_path / "first").mkdir()
    for _ in range(60):
        change(random, first)
    if is_python:
        dfs.put(first, "/1", archive=True)
        dfs.cp("/1", "/2", archive=True)
        dfs.get("/2", tmp_path / "last", archive=True)
    else:
        for command in ("put -a first /1", "cp -a /1 /2", "get -a /2 last"):
            ok(run(*command.split()))
    assert rsync_differences(first, tmp_path / "last") == []


@as_root
def test_the_summary_says_what_was_not_kept(run: Run, tmp_path):
    (tmp_path / "d").mkdir()
    (tmp_path / "d/a").write_text("x")
    os.link("d/a", "d/b")
    os.chown("d/a", 1234, 1234)
    assert run("put", "-rv", "d", "/plain").err.endswith("not kept: 2 owners and 1 hard link (use -a to keep them)\n")
    assert run("sync", "d", "dfs:/cron").err == "dfs: not kept: 2 owners and 1 hard link (use -a to keep them)\n"
    ok(run("sync", "--quiet", "d", "dfs:/quiet"))
    assert "not kept" not in run("put", "-av", "d", "/archive").err
    counted = run("get", "-r", "--json", "/archive", "back").json
    assert (counted["owners_dropped"], counted["links_dropped"]) == (2, 1)


@as_root
def test_a_program_that_becomes_roots_is_not_set_user_id(run: Run, dfs: HttpNameNode, tmp_path):
    (tmp_path / "d").mkdir()
    for name, uid in (("others", 1234), ("roots", 0)):
        (tmp_path / "d" / name).write_text("x")
        os.chown(f"d/{name}", uid, uid)
        (tmp_path / "d" / name).chmod(0o6755)
    for _ in range(2):
        ok(run("sync", "-q", "d", "dfs:/d"))
        assert [entry.info.mode for entry in dfs.ls("/d")] == [0o755, 0o6755]


def test_acls_are_copied_and_not_inherited(run: Run, tmp_path):
    def acls(top):
        found = {path: sorted(os.listxattr(path)) for path in [top, *entries(top)]}
        return [[(name, os.getxattr(path, name)) for name in names] for path, names in found.items()]

    rules = [(0x01, 7, -1), (0x02, 7, os.geteuid()), (0x04, 5, -1), (0x10, 7, -1), (0x20, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *rule) for rule in rules)
    (first := tmp_path / "first").mkdir()
    (first / "shared").write_text("x")
    try:
        os.setxattr(first / "shared", "system.posix_acl_access", acl)
    except OSError:
        pytest.skip("needs POSIX ACLs")
    os.setxattr(first, "system.posix_acl_default", acl)
    (tmp_path / "private/folder").mkdir(parents=True)
    (tmp_path / "private/file").write_text("secret")
    for _ in range(2):
        ok(run("sync", "-a", "first", "dfs:/1"))
        ok(run("sync", "-a", "dfs:/1", "last"))
        assert acls(tmp_path / "last") == acls(first)
        if (tmp_path / "private").exists():
            (tmp_path / "private").rename(first / "private")  # a rename inherits nothing


@pytest.mark.parametrize("offsets", [[], [0], [5 << 30, (5 << 30) + 65536, (1 << 40) - 4096]])
def test_holes_are_neither_sent_nor_stored(run: Run, dfs: HttpNameNode, tmp_path, offsets):
    write_sparse(tmp_path / "sparse", 1 << 40, offsets)
    for command in ("put sparse /1", "cp /1 /2", "get /2 back"):
        ok(run(*command.split()))
    assert (dfs.stat("/2").size, dfs.stat("/2").allocated) == (1 << 40, 4096 * len(offsets))
    back = (tmp_path / "back").stat()
    assert (back.st_size, back.st_blocks < 100) == (1 << 40, True)
    with (tmp_path / "back").open("rb") as file:
        assert [os.pread(file.fileno(), 4096, offset) for offset in offsets] == [b"data" * 1024] * len(offsets)


@pytest.fixture
def exfat(tmp_path):
    if os.geteuid() != 0 or not shutil.which("mount.exfat-fuse") or not Path("/dev/loop-control").exists():
        pytest.skip("needs root, loop devices, exfatprogs and exfat-fuse")
    write_sparse(tmp_path / "image", 32 * MIB, [])
    (usb := tmp_path / "usb").mkdir()
    subprocess.run(["mkfs.exfat", tmp_path / "image"], check=True, capture_output=True)
    loop = subprocess.check_output(["losetup", "-f", "--show", tmp_path / "image"], text=True).strip()
    try:
        subprocess.run(["mount.exfat-fuse", loop, usb], check=True, capture_output=True)
        yield usb
        subprocess.run(["umount", usb], check=True)
    finally:
        subprocess.run(["losetup", "-d", loop], check=True)


def test_a_name_that_changes_case_is_renamed(run: Run, dfs: HttpNameNode, exfat):
    dfs.tee("/photos/DIR/IMG.JPG", b"picture", parents=True)
    ok(run("sync", "dfs:/photos", "usb/copy"))
    assert run("sync", "--json", "dfs:/photos", "usb/copy").json["files"] == 0, "exFAT rounds the times"
    dfs.rename("/photos/DIR/IMG.JPG", "/photos/DIR/img.jpg")
    dfs.rename("/photos/DIR", "/photos/dir")
    ok(run("sync", "--delete", "dfs:/photos", "usb/copy"))
    assert entries(exfat / "copy") == [exfat / "copy/dir", exfat / "copy/dir/img.jpg"]
    assert (exfat / "copy/dir/img.jpg").read_text() == "picture"


@pytest.mark.parametrize("command", ["get -r /d/. usb", "sync --delete dfs:/d usb", "get /d/File /d/file usb"])
def test_two_names_for_one_file_are_not_mixed(run: Run, dfs: HttpNameNode, exfat, command):
    dfs.tee("/d/File", b"first" * 100_000, parents=True)
    dfs.tee("/d/file", b"second")
    for _ in range(2):
        result = run(*command.split())
        assert (result.status, "treats this name and 'File' as one file" in result.err) == (1, True)
        assert [(path.name, path.read_bytes()) for path in entries(exfat)] == [("File", b"first" * 100_000)]


@pytest.mark.parametrize("command", ["sync --delete dfs:/ro ro", "get -r /ro ."])
def test_a_read_only_directory_is_updated(cluster: Cluster, dfs: HttpNameNode, tmp_path, command):
    user = ["setpriv", "--bounding-set=-dac_override"] if os.geteuid() == 0 else []
    words = [*user, sys.executable, ROOT / "dfs.py", "--url", cluster.url, *command.split()]
    dfs.tee("/ro/lib/gone/x", b"", parents=True)
    for text in ("old", "newer"):
        dfs.write_text("/ro/lib/f", text)
        for path in dfs.glob("/ro/**/", recursive=True):
            dfs.chmod(path, 0o555)
        subprocess.run(words, cwd=tmp_path, check=True)
        assert (tmp_path / "ro/lib/f").read_text() == text
        assert [stat.S_IMODE((tmp_path / path).stat().st_mode) for path in ("ro", "ro/lib")] == [0o555] * 2
        if text == "old":
            dfs.rm("/ro/lib/gone", recursive=True)
    assert (tmp_path / "ro/lib/gone").exists() == command.startswith("get")


def test_many_files_take_few_requests(dfs: HttpNameNode, tmp_path, monkeypatch):
    for number in range(1500):
        (folder := tmp_path / "many" / str(number % 150)).mkdir(parents=True, exist_ok=True)
        (folder / str(number)).write_text(str(number))
    sent, send = [], dfs.transport.send
    monkeypatch.setattr(dfs.transport, "send", lambda request: (sent.append(request), send(request))[1])
    dfs.put(tmp_path / "many", "/many")
    dfs.cp("/many", "/copy")
    assert len(sent) < 40
    paths = [f"/copy/{number % 150}/{number}" for number in range(1500)]
    assert [int(data) for _, data in dfs.read_many(paths)] == list(range(1500))
    assert dfs.fsck().healthy


def test_a_failing_entry_does_not_fail_its_batch(run: Run, dfs: HttpNameNode, tmp_path):
    (tmp_path / "d").mkdir()
    for name in "abc":
        (tmp_path / "d" / name).write_text("new")
    dfs.tee("/d/b", b"frozen", parents=True)
    dfs.setxattr("/d/b", "trusted.dfs.immutable", b"")
    result = run("sync", "d", "dfs:/d")
    dfs.removexattr("/d/b", "trusted.dfs.immutable")
    assert result.status == 1
    assert result.err.startswith("dfs: /d/b: Operation not permitted: the file is immutable")
    assert result.err.count("\n") == 1
    assert [dfs.read_text(f"/d/{name}") for name in "abc"] == ["new", "frozen", "new"]


def test_a_copy_into_itself_through_a_link_ends(run: Run, dfs: HttpNameNode):
    dfs.makedirs("/t/z")
    for start in (0, 500, 1000):  # more than a listing reads ahead, so /t/z is listed after the copy has begun
        RemoteSide(dfs.transport, "/t").apply([write(b"%d" % number, b"") for number in range(start, start + 500)])
    dfs.makedirs("/t/y")
    RemoteSide(dfs.transport, "/t/y").apply([write(b"%d" % number, b"") for number in range(512)])
    dfs.symlink("/t/z", "/link")
    result = run("cp", "-r", "/t", "/link/inner")
    assert (result.status, "into or onto itself" in result.err) == (1, True)
    assert dfs.ls("/t/z/inner/z") == []


def write(path, data=b"x"):
    return Change(Action.WRITE, path, FileType.FILE, Metadata(), data)


@pytest.mark.parametrize("path", [b"../x", b"/x", b"a//b", b"", b"link/x", b"missing/x", b"a\0"])
def test_a_batch_stays_below_its_directory_and_is_atomic(dfs: HttpNameNode, path):
    dfs.mkdir("/top")
    dfs.symlink("/", "/top/link")
    with pytest.raises(OSError) as caught:
        RemoteSide(dfs.transport, "/top").apply([write(b"fine"), write(path)])
    assert caught.value.errno in (errno.EINVAL, errno.ENOTDIR, errno.ENOENT)
    assert ([entry.name for entry in dfs.ls("/top")], len(dfs.ls("/"))) == (["link"], 1)


def test_a_repeated_batch_is_applied_once(cluster: Cluster, dfs: HttpNameNode):
    body = msgspec.msgpack.encode(Batch([write(b"f", b"first")]))
    assert call(cluster.url, "POST", "/tree/", body, X_DFS_Request_Id="batch-once").status == 204
    dfs.write_text("/f", "later")
    assert call(cluster.url, "POST", "/tree/", body, X_DFS_Request_Id="batch-once").status == 204
    assert dfs.read_text("/f") == "later"
    assert call(cluster.url, "POST", "/tree/", b"junk").status == 400
