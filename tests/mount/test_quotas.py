"""Quotas on real mounts: EDQUOT comes at the call that does not fit, and nothing acknowledged is lost."""

from __future__ import annotations

import errno
import mmap
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.cluster.history.test_quotas import client, fails, project
from tests.mount.real_mount import MakeMount, MakeSharedMount, Mount, run

__all__ = ["client"]

MIB = 1 << 20


def fill(path: Path, size: int) -> int:
    """Write until EDQUOT, and return the acknowledged bytes. The sync and the close must succeed."""
    written = 0
    with path.open("wb", buffering=0) as file:
        with fails(errno.EDQUOT):
            while True:
                written += file.write(b"x" * size)
        os.fsync(file.fileno())
    return written


def create_all(directory: Path, size: int = 0) -> Iterator[Path]:
    directory.mkdir()
    with fails(errno.EDQUOT):
        for number in count():
            (directory / str(number)).write_bytes(bytes(size))
            yield directory / str(number)


@pytest.mark.smoke
def test_one_mount_fills_a_quota_exactly(client: HttpNameNode, mount: Mount) -> None:
    client.set_quota("/exact", 8 * MIB, 50, parents=True)
    top = mount.path / "exact"
    assert fill(top / "f", 64 << 10) == 8 * MIB
    space = os.statvfs(top / "f")
    assert (space.f_blocks * space.f_frsize, space.f_bavail, space.f_files, space.f_ffree) == (8 * MIB, 0, 50, 48)
    assert os.statvfs(mount.path).f_bavail > 0
    client.set_quota("/exact", MIB)
    with (top / "f").open("r+b", buffering=0) as file:
        file.write(b"overwritten")
        with fails(errno.EDQUOT):
            os.posix_fallocate(file.fileno(), 0, 9 * MIB)
        file.truncate(2 * MIB)
    (top / "f").unlink()
    assert fill(top / "g", 4096) == MIB
    assert len(list(create_all(top / "d"))) == 47


@pytest.mark.parametrize("size", [3000, MIB])
def test_many_mounts_overshoot_by_at_most_one_percent(
    client: HttpNameNode, mount: Mount, other_mount: Mount, make_shared_mount: MakeSharedMount, size: int
) -> None:
    limit, mounts = 24 * MIB, [mount, other_mount, make_shared_mount()]
    client.set_quota(f"/many{size}", limit, parents=True)
    paths = [one.path / f"many{size}" / f"{one.path.name}-{number}" for one in mounts for number in range(2)]
    with ThreadPoolExecutor(len(paths)) as pool:
        written = list(pool.map(lambda path: fill(path, size), paths))
    assert [client.stat(f"/many{size}/{path.name}").size for path in paths] == written
    assert limit - size < sum(written) <= limit * 1.01


def test_small_files_in_leased_directories(client: HttpNameNode, mount: Mount, other_mount: Mount) -> None:
    for name, limits, size in (("inodes", (None, 1000), 10), ("small", (MIB, None), 2048)):
        client.set_quota(f"/{name}", *limits, parents=True)
        with ThreadPoolExecutor(2) as pool:
            folders = [one.path / name / one.path.name for one in (mount, other_mount)]
            made = [path for some in pool.map(list, [create_all(one, size) for one in folders]) for path in some]
        found = project(client, f"/{name}")
        assert found.bytes == size * len(made)
        assert 0.99 <= (found.files / 1000 if limits[1] else found.bytes / MIB) <= 1.01


def test_buffered_writes_survive_a_new_or_lower_quota(client: HttpNameNode, mount: Mount) -> None:
    (top := mount.path / "lowered").mkdir()
    with (top / "f").open("wb", buffering=0) as file:
        for limit in (MIB, 100 * MIB, MIB):
            if file.tell():
                client.set_quota("/lowered", 1 << 40)
                os.statvfs(top)
            file.write(bytes(2 * MIB))
            client.set_quota("/lowered", limit)
        os.fsync(file.fileno())
        with fails(errno.EDQUOT):
            file.write(b"1")
    assert client.stat("/lowered/f").size == 6 * MIB


def test_a_file_that_was_open_before_its_project_is_limited(client: HttpNameNode, mount: Mount) -> None:
    (top := mount.path / "early").mkdir()
    with (top / "f").open("wb", buffering=0) as file:
        client.set_quota("/early", MIB)
        os.statvfs(top)  # its answer follows the notification
        with fails(errno.EDQUOT):
            for _ in range(3):
                file.write(bytes(MIB // 2))
    assert client.stat("/early/f").size == MIB


def test_open_unlinked_sparse_and_mapped_files_count(client: HttpNameNode, mount: Mount) -> None:
    client.set_quota("/open", MIB, parents=True)
    top = mount.path / "open"
    with (top / "gone").open("wb", buffering=0) as gone, (top / "sparse").open("w+b", buffering=0) as sparse:
        (top / "gone").unlink()
        gone.write(bytes(MIB - 4096))
        sparse.truncate(100 * MIB)
        for _ in range(2):
            os.pwrite(sparse.fileno(), b"x" * 4096, 8192)
        with fails(errno.EDQUOT):
            os.pwrite(sparse.fileno(), b"x", 0)
        with mmap.mmap(sparse.fileno(), 4096) as mapped, fails(errno.EDQUOT):
            mapped[0] = 1
            mapped.flush()
        assert project(client, "/open").bytes == MIB
        gone.close()
        with (top / "next").open("wb", buffering=0) as file:
            file.write(bytes(MIB // 2))


def test_mv_copies_across_a_border_and_a_project_with_snapshots_stays(client: HttpNameNode, mount: Mount) -> None:
    top = mount.path / "moves"
    run("mkdir -p moves/in/d moves/out; echo data > moves/in/d/f; ln moves/in/d/f moves/out/shared", mount.path)
    assert client.create_project("/moves/in").shared_files == 1
    run("for n in 1 2 3 4 5 6; do touch in/d/$n out/$n; done", top)
    with fails(errno.EXDEV):
        (top / "in/d/1").rename(top / "out/x")
    with fails(errno.EXDEV):
        os.link(top / "out/1", top / "in/d/x")
    assert run("mv in/d out/; cat out/d/f", top) == "data\n"
    found = project(client, "/moves/in")
    assert (found.files, found.shared_files) == (1, 0)
    client.create_snapshot("/moves/in", "s")
    run("for n in 1 2 3 4 5 6; do touch $n in/$n; rm in/$n; done", top)
    with fails(errno.EPERM):
        (top / "in").rmdir()
    client.delete_snapshot("/moves/in", "s")
    (top / "in").rmdir()
    assert client.projects("/moves") == []


def test_a_project_is_created_and_removed_while_a_mount_renames_in_it(client: HttpNameNode, mount: Mount) -> None:
    top, is_done = mount.path / "busy", Event()
    run("mkdir -p busy/{a,m,z}; for d in a m z; do (cd busy/$d; touch {1..500}); done", mount.path)

    def work() -> int:
        number = 0
        while not is_done.is_set():
            (top / "z" / f"d{number}").mkdir()
            (top / "z" / f"d{number}" / "f").write_bytes(b"12")
            os.link(top / "z" / f"d{number}" / "f", top / "m" / f"l{number}")
            (top / "z" / f"d{number}").rename(top / "a" / f"d{number}")
            number += 1
        return number

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            for is_last in (False, True):
                client.set_quota("/busy", 1 << 30, 10**6)
                wait_until(lambda: project(client, "/busy").state == "ready", "the files are counted")
                if not is_last:
                    client.remove_project("/busy")
                    wait_until(lambda: client.projects("/busy") == [], "the project is gone")
        finally:
            is_done.set()
        rounds = working.result()
    found = project(client, "/busy")
    assert (found.bytes, found.files, found.shared_files) == (2 * rounds, 1504 + 2 * rounds, 0)


def test_a_mount_with_a_scoped_token(make_cluster: MakeCluster, make_mount: MakeMount, tmp_path: Path) -> None:
    cluster: Cluster = make_cluster(1)
    with administering(cluster) as admin:
        admin.set_quota("/team", MIB, parents=True)
        (tmp_path / "token").write_text(admin.create_token("/team/sub").token)
    top = make_mount(cluster.url, "-o", f"token_file={tmp_path}/token").path / "team/sub"
    assert fill(top / "f", 4096) == MIB
    assert os.statvfs(top).f_blocks * os.statvfs(top).f_frsize == MIB
