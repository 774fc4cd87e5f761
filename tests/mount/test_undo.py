"""What programs delete or overwrite on a real mount is listed, read and restored."""

from __future__ import annotations

import os
import time

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.tree.keeping import TEMPORARY_NS
from tests.cluster.harness.real_cluster import wait_until
from tests.mount.real_mount import attempt, run

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

FILES = """
mkdir -p tree/sub/empty shared private/sub; chmod 777 shared; chmod 700 private
for name in removed saved redirected shared/f private/sub/f tree/small; do echo one > $name; done
head -c 3000000 /dev/urandom > tree/sub/large; ln tree/small tree/sub/hard; ln -s ../small tree/sub/link
mkfifo tree/fifo
"""
AS_USER = "setpriv --reuid 1234 --regid 1234 --clear-groups"


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url) as client:
        yield client


@pytest.fixture(scope="module")
def top(mount):
    """The root of a mount whose files are too old to be temporary."""
    run(FILES, mount.path)
    made_ns = time.time_ns()
    wait_until(lambda: time.time_ns() > made_ns + TEMPORARY_NS, "the files have aged")
    return mount.path


@pytest.mark.parametrize(
    ("name", "script", "reason"),
    [("saved", "echo two > new; mv new saved", "replaced"), ("redirected", "echo two > redirected", "truncated")],
)
def test_an_overwritten_file_is_read_and_restored(dfs, top, name, script, reason):
    dfs.create_snapshot("/", name)
    run(f"{script}; rm {name}", top)
    found = dfs.history(f"/{name}").versions
    assert [((top / one.source[1:]).read_text(), one.removal.reason) for one in found] == [
        ("two\n", "deleted"), ("one\n", reason),
    ]  # fmt: skip
    dfs.undelete(f"/{name}")
    assert (top / name).read_text() == "two\n"
    dfs.delete_snapshot("/", name)


def test_a_removed_tree_is_read_and_restored(dfs, top, other_mount, tmp_path):
    run(f"cp -a tree {tmp_path}/tree; rm -r tree", top)
    [version] = [one for one in dfs.deleted("/").versions if one.path == "/tree"]
    assert (version.contents.files, version.contents.bytes) == (5, 3_000_008)
    compare = f"diff -r --no-dereference -x fifo {tmp_path}/tree"
    run(
        f"{compare} .{version.source}; cp .{version.source}/sub/large copy; cmp copy {tmp_path}/tree/sub/large",
        other_mount.path,
    )
    assert "Read-only" in attempt(f"touch .{version.source}/new", top).stderr
    dfs.undelete("/tree")
    run(f"{compare} tree; test -p tree/fifo; test tree/small -ef tree/sub/hard", top)
    assert not dfs.fsck().problems


def test_the_calling_user_is_shown(dfs, top):
    run(f"{AS_USER} rm f", top / "shared")
    removal = dfs.history("/shared/f").versions[0].removal
    assert (removal.uid, removal.address, bool(removal.mount)) == (1234, "127.0.0.1", True)


def test_opening_a_directory_does_not_publish_what_was_deleted_from_it(dfs, top):
    run("rm private/sub/f; chmod 755 private", top)
    version = dfs.history("/private/sub/f").versions[0]
    assert (top / version.source[1:]).read_text() == "one\n"
    assert "Permission denied" in attempt(f"{AS_USER} cat .{version.source}", top).stderr
    assert not (top / "private/sub/.snapshots" / version.snapshot).exists()
