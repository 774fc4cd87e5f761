"""DFS_AUDIT=changes through a mount, which names files by number and flushes its operations later."""

from __future__ import annotations

import os

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.access.test_change_audit import IMMUTABLE, changes
from tests.cluster.harness.admin_token import make_admin
from tests.mount.real_mount import run_python


@pytest.mark.parametrize("meta", ["local", "sync"])
def test_changes_have_the_paths_of_their_time(make_cluster, make_mount, meta):
    cluster = make_cluster(1, DFS_AUDIT="changes", DFS_LOG_FORMAT="json")
    with HttpNameNode(cluster.url) as dfs:
        dfs.tee("/old/deep/file", b"old", parents=True)
    before = len(changes(cluster))
    mount = make_mount(cluster.url, "-o", f"meta={meta}")
    (mount.path / "a").mkdir()
    (mount.path / "a/sub").mkdir()
    (mount.path / "a/sub/f").write_bytes(b"new")
    (mount.path / "a/sub").rename(mount.path / "a/moved")
    (mount.path / "a/moved/f").chmod(0o600)
    (mount.path / "a/moved/f").unlink()
    os.truncate(mount.path / "old/deep/file", 1)
    assert mount.stop() == 0
    found = changes(cluster)[before:]
    assert [(line["action"], line["path"]) for line in found] == [
        ("mkdir", "/a"), ("mkdir", "/a/sub"), ("create", "/a/sub/f"), ("write", "/a/sub/f"), ("rename", "/a/sub"),
        ("setattr", "/a/moved/f"), ("delete", "/a/moved/f"), ("truncate", "/old/deep/file"),
    ]  # fmt: skip
    assert all(line["mount"].endswith(str(mount.path)) for line in found)
    assert {line["caller_uid"] for line in found} == {str(os.geteuid())}


@pytest.mark.skipif(os.geteuid() != 0, reason="trusted attributes need root")
def test_root_on_a_mount_with_a_write_token_cannot_clear_the_immutable_flag(make_cluster, make_mount, tmp_path):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url, token=make_admin(cluster)) as admin:
        (tmp_path / "token").write_text(admin.create_token().token)
        mount = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token")
        (mount.path / "own").mkdir()  # leased to the mount
        file, other = mount.path / "own/f", mount.path / "own/g"
        file.write_bytes(b"kept")
        other.write_bytes(b"lost")
        os.setxattr(file, IMMUTABLE, b"")
        for change in (
            lambda: os.removexattr(file, IMMUTABLE), lambda: file.write_bytes(b"lost"), lambda: other.replace(file),
            file.unlink,
        ):  # fmt: skip
            with pytest.raises(PermissionError):
                change()
        assert mount.stop() == 0
        assert admin.read_bytes("/own/f") == b"kept"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as another local user")
def test_mappings_allocations_and_copies_name_the_calling_uid(make_cluster, make_mount):
    cluster = make_cluster(1, DFS_AUDIT="changes", DFS_LOG_FORMAT="json")
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_bytes("/file", bytes(8192))
        dfs.chmod("/file", 0o666)
    before = len(changes(cluster))
    mount = make_mount(cluster.url)
    program = """
import mmap, os, subprocess
os.setuid(41005)
file = os.open("file", os.O_RDWR)
with mmap.mmap(file, 4096) as pages:
    pages[0] = 1
    pages.flush()
os.posix_fallocate(file, 0, 20000)
os.copy_file_range(file, file, 4096, 0, 8192)
subprocess.run(["fallocate", "--punch-hole", "--length", "4096", "file"], check=True)
"""
    run_python(program, mount.path)
    assert mount.stop() == 0
    found = [(line["action"], line.get("caller_uid")) for line in changes(cluster)[before:]]
    assert found == [(action, "41005") for action in ("write", "truncate", "copy", "punch")]
