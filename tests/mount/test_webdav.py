"""WebDAV beside a mount: locks in both directions, unflushed changes, and davfs2."""

from __future__ import annotations

import fcntl
import os
import selectors
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

import pytest

from tests.cluster.gateways.test_webdav import gateway
from tests.cluster.harness.real_cluster import MakeCluster, wait_until
from tests.cluster.harness.s3_gateway import S3Gateway
from tests.cluster.harness.webdav_gateway import Dav, contents_of, lock_info, make_tree, running_webdav
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, Mount
from tests.suites import require

__all__ = ["gateway"]

Locker = Callable[[IO[bytes], int], None]
both_kinds = pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf], ids=["flock", "fcntl"])


@pytest.fixture
def dav(gateway: S3Gateway) -> Dav:
    made = Dav.in_new_directory(gateway.url)
    made.put("file")
    return made


def can_lock(path: Path, lock: Locker, mode: int) -> bool:
    with path.open("r+b") as file:
        try:
            lock(file, mode | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        lock(file, fcntl.LOCK_UN)
    return True


@both_kinds
@pytest.mark.parametrize("locked", ["file", ""], ids=["file", "collection"])
def test_webdav_locks_exclude_a_mount(dav: Dav, mount: Mount, lock: Locker, locked: str) -> None:
    path = mount.path / dav.top[1:] / "file"
    token = dav.lock(locked)
    assert not can_lock(path, lock, fcntl.LOCK_SH)
    dav.unlock(locked, token)
    token = dav.lock(locked, "shared")
    assert (can_lock(path, lock, fcntl.LOCK_SH), can_lock(path, lock, fcntl.LOCK_EX)) == (True, False)
    dav.put("file", b"new", If=f"({token})")
    assert not can_lock(path, lock, fcntl.LOCK_EX)  # the lock covers the new inode too
    with path.open("r+b") as file, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(lock, file, fcntl.LOCK_EX)
        assert dav.status("LOCK", locked, If=f"({token})", Timeout="Second-1") == 200
        waiting.result(DEADLINE_S)
        assert file.read() == b"new"
    assert dav.status("LOCK", locked, If=f"({token})") == 412


@both_kinds
def test_locks_on_a_mount_exclude_webdav(dav: Dav, mount: Mount, lock: Locker) -> None:
    with (mount.path / dav.top[1:] / "file").open("r+b") as file:
        lock(file, fcntl.LOCK_EX)
        assert dav.status("LOCK", "file", lock_info("shared")) == dav.status("LOCK", "", lock_info()) == 423
        assert dav.status("PUT", "file", b"x") == dav.status("DELETE", "") == dav.transfer("MOVE", "file", "x") == 423
        assert dav.get("file") == b"data"
        lock(file, fcntl.LOCK_SH)
        assert dav.status("LOCK", "file", lock_info()) == 423
        dav.unlock("file", dav.lock("file", "shared"))
    dav.lock("file")


def test_a_race_for_a_lock_has_at_most_one_winner(dav: Dav, mount: Mount) -> None:
    with (mount.path / dav.top[1:] / "file").open("r+b") as file, ThreadPoolExecutor(1) as pool:
        for _ in range(100):
            racing, is_held = pool.submit(dav.send, "LOCK", "file", lock_info()), False
            with suppress(BlockingIOError):
                dav.status("OPTIONS", "")  # about as long as the other request needs to arrive
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                is_held = True
            answer = racing.result()
            assert answer.status == (423 if is_held else 200)
            if is_held:
                fcntl.flock(file, fcntl.LOCK_UN)
            else:
                dav.unlock("file", answer.headers["lock-token"])


def test_locks_of_both_sides_outlast_a_restart(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    cluster = make_cluster(1)
    top = make_mount(cluster.url).path
    with running_webdav(cluster) as running, (top / "of-mount").open("w+b") as file:
        dav = Dav(running.url)
        dav.lock("of-webdav")
        fcntl.flock(file, fcntl.LOCK_EX)
        cluster.namenode.kill()
        cluster.namenode.start()
        assert dav.status("LOCK", "of-mount", lock_info()) == 423
        assert not can_lock(top / "of-webdav", fcntl.flock, fcntl.LOCK_EX)


def test_unflushed_changes_of_a_mount_are_seen(dav: Dav, mount: Mount) -> None:
    top = mount.path / dav.top[1:]
    make_tree(top / "a")
    assert dav.transfer("COPY", "a", "b") == 201
    assert contents_of(top / "b") == contents_of(top / "a")
    (top / "c").mkdir()
    (top / "c/new").write_bytes(b"new")
    assert (dav.members("c"), dav.get("c/new")) == (["new"], b"new")


def test_only_some_requests_wait_for_a_hung_mount(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    cluster, waiting, refused = make_cluster(1), 256, 20
    mount = make_mount(cluster.url)
    with running_webdav(cluster) as running, selectors.DefaultSelector() as answered, ExitStack() as stack:
        other, address = Dav.in_new_directory(running.url), ("127.0.0.1", running.port)
        clients = [stack.enter_context(socket.create_connection(address, DEADLINE_S)) for _ in range(waiting + refused)]
        (mount.path / "own/today").mkdir(parents=True)
        for number in range(5):
            (mount.path / f"own/today/{number}").write_text("unflushed")
        mount.pause()
        try:
            for client in clients:
                client.sendall(b"PROPFIND /own/today HTTP/1.1\r\nHost: localhost\r\nDepth: 0\r\n\r\n")
                answered.register(client, selectors.EVENT_READ)
            wait_until(lambda: len(answered.select(0)) >= refused, "those beyond the limit are answered")
            other.put("file")
        finally:
            mount.resume()
        assert sorted(client.recv(12)[-3:] for client in clients) == [b"207"] * waiting + [b"503"] * refused


@contextmanager
def davfs(dav: Dav, folder: Path) -> Iterator[Path]:
    """Mount a directory with davfs2. Unmounting waits until its cache has been uploaded."""
    (point := folder / "point").mkdir(parents=True)
    (config := folder / "davfs2.conf").write_text("ask_auth 0\ndelay_upload 0\nbuf_size 64\n")
    env = {"PATH": os.environ["PATH"]}  # without proxies
    subprocess.run(
        ["mount.davfs", dav.url + dav.top, point, "-o", f"conf={config}"], check=True, timeout=DEADLINE_S, env=env
    )
    try:
        yield point
    finally:
        subprocess.run(["umount", point], check=True, timeout=3 * DEADLINE_S)


def test_davfs2_copies_a_tree_in_and_out(dav: Dav, mount: Mount, tmp_path: Path) -> None:
    require("mount.davfs")
    if os.geteuid():
        pytest.skip("davfs2 needs root")
    make_tree(tmp_path / "in")
    expected = contents_of(tmp_path / "in")
    with davfs(dav, tmp_path / "first") as point:
        shutil.copytree(tmp_path / "in", point / "new", copy_function=shutil.copyfile)
        (point / "new").rename(point / "tree")
    wait_until(lambda: contents_of(mount.path / dav.top[1:] / "tree") == expected, "the tree is stored")
    with davfs(dav, tmp_path / "second") as point:
        assert contents_of(point / "tree") == expected
