"""Mounts whose tokens are for one directory each: everything works inside, and nothing outside is seen or reached."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.mount.real_mount import MakeMount, Mount, attempt, run

SMALL, LARGE = b"small\n", os.urandom(5_000_000)


@pytest.fixture
def guarded(make_cluster: MakeCluster) -> Cluster:
    return make_cluster(2)


@pytest.fixture
def keeper(guarded: Cluster) -> Iterator[HttpNameNode]:
    """Has an admin token."""
    with administering(guarded) as dfs:
        yield dfs


def mount_for(make_mount: MakeMount, guarded: Cluster, keeper: HttpNameNode, path: str, tmp_path: Path) -> Mount:
    file = tmp_path / path.replace("/", "_")
    file.write_text(keeper.create_token(path).token)
    return make_mount(guarded.url, "-o", f"token_file={file}")


def refused(command: str, place: Path) -> str:
    done = attempt(command, place)
    assert done.returncode != 0, command
    return done.stderr


def test_two_on_one_cluster_cannot_see_each_other(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, tmp_path: Path
) -> None:
    for name in ("one", "two"):
        keeper.mkdir(f"/homes/{name}", parents=True)
        for size, data in (("small", SMALL), ("large", LARGE)):
            keeper.tee(f"/homes/{name}/{size}", data)
    keeper.tee("/secret", b"secret\n")
    one = mount_for(make_mount, guarded, keeper, "/homes/one", tmp_path).path
    two = mount_for(make_mount, guarded, keeper, "/homes/two", tmp_path).path
    assert run("find . | sort", one).split() == [
        ".",
        "./homes",
        "./homes/one",
        "./homes/one/large",
        "./homes/one/small",
    ]
    run("sync . homes homes/one", one)
    home = one / "homes/one"
    assert ((home / "small").read_bytes(), (home / "large").read_bytes()) == (SMALL, LARGE)
    for command in ("cat secret", "ls homes/two", "cat homes/two/small"):  # a leased listing answers for the namenode
        said = refused(command, one)
        assert "Permission denied" in said or "No such file" in said, (command, said)
    for command in (
        "echo x > file", "mkdir d", "mkdir homes/d",
        "mv homes/one homes/three", "ln homes/one/small homes/small", "mv homes/one/small .", "rmdir homes",
        "chmod 777 homes", "touch homes", "python3 -c \"import os; os.setxattr('homes', 'user.a', b'')\"",
    ):  # fmt: skip
        said = refused(command, one)
        assert "Permission denied" in said or "Operation not permitted" in said, (command, said)
    assert (two / "homes/two/small").read_bytes() == SMALL
    assert [one.name for one in keeper.ls("/")] == ["homes", "secret"]
    assert sorted([one.name for one in keeper.ls("/homes")]) == ["one", "two"]


def test_all_that_programs_do_works_inside(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, tmp_path: Path
) -> None:
    keeper.mkdir("/a/b", parents=True)
    home = mount_for(make_mount, guarded, keeper, "/a/b", tmp_path).path / "a/b"
    (home / "new").write_bytes(LARGE)
    assert (home / "new").read_bytes() == LARGE
    run(
        "mkdir -p d/e && cp new d/copy && mv d/copy d/e/moved && ln d/e/moved link && rm d/e/moved && cmp new link",
        home,
    )
    run("echo one > f; echo two >> f; cp --reflink=auto f g; mv f h; ln -s h s; cat s; truncate -s 3 g", home)
    assert run("cat h g; ls -l . > /dev/null; stat -c %s link", home) == f"one\ntwo\none{len(LARGE)}\n"
    run("flock h true; dd if=/dev/urandom of=new bs=4k count=3 seek=7 conv=notrunc,fsync status=none", home)
    with HttpNameNode(guarded.url, token=keeper.create_token().token) as other:
        assert other.read_bytes("/a/b/new") == (home / "new").read_bytes()
        other.tee("/a/b/theirs", b"theirs\n")
        wait_until(lambda: (home / "theirs").exists(), "what others make is seen")
        assert (home / "theirs").read_bytes() == b"theirs\n"
    run("tar c d link | tar x --one-top-level=t; rm -r t d", home)


def test_what_is_moved_out_is_gone_but_for_who_has_it_open(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, tmp_path: Path
) -> None:
    """Also over a restart of the namenode, which forgets what is open."""
    keeper.mkdir("/a")
    home = mount_for(make_mount, guarded, keeper, "/a", tmp_path).path / "a"
    for name in ("held", "other", "removed"):
        (home / name).write_bytes(LARGE)
    with (home / "held").open("r+b") as held, (home / "removed").open("rb") as removed:
        (home / "removed").unlink()
        keeper.mv("/a/held", "/held")
        keeper.mv("/a/other", "/other")
        wait_until(lambda: not (home / "other").exists(), "it is gone")
        guarded.namenode.stop()
        guarded.namenode.start()
        assert removed.read() == LARGE
        assert held.read() == LARGE
        held.seek(0)
        held.write(SMALL)
        held.flush()
        os.fsync(held.fileno())
    assert keeper.read_bytes("/held")[: len(SMALL)] == SMALL
    assert not list(home.iterdir())


def test_a_users_mount_does_what_the_user_may(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, tmp_path: Path
) -> None:
    """Whoever asks there: root on that machine is nobody else here."""
    for name, uid in (("ann", 1000), ("bob", 1001)):
        keeper.mkdir(f"/{name}", mode=0o700)
        keeper.chown(f"/{name}", uid, uid)
        keeper.write_bytes(f"/{name}/f", LARGE)
    file = tmp_path / "token"
    file.write_text(keeper.create_token(uid=1000).token)
    mount = make_mount(guarded.url, "-o", f"token_file={file}").path
    home = mount / "ann"
    assert (home / "f").read_bytes() == LARGE
    (home / "new").write_bytes(LARGE)
    run("install -m 444 new d; cp new e; git init -q r; cd r; echo x > x; mv x y; mkdir -m 500 z; rmdir z", home)
    run("git -c safe.directory='*' add y; rm -rf .git", home / "r")
    assert (home / "d").read_bytes() == (home / "new").read_bytes() == LARGE
    assert run("stat -c %u:%g new d r", home).split() == ["1000:1000"] * 3
    for command in ("cat bob/f", "ls bob", "echo x > new", "mkdir x", "mv ann x", "chmod 755 bob", "touch bob"):
        said = refused(command, mount)
        assert "ermission denied" in said or "not permitted" in said, (command, said)


def test_a_file_that_is_mounted_itself_outlives_the_namenode(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, tmp_path: Path
) -> None:
    """As containers have it: there is no name on the way to it that the kernel could ask for."""
    keeper.mkdir("/a")
    keeper.write_bytes("/a/f", SMALL)
    home = mount_for(make_mount, guarded, keeper, "/a", tmp_path).path / "a"
    place = tmp_path / "place"
    place.touch()
    run(f"mount --bind f {place}", home)
    try:
        guarded.namenode.stop()
        guarded.namenode.start()
        assert place.read_bytes() == SMALL
        place.write_bytes(b"new")
        assert keeper.read_bytes("/a/f") == b"new"
    finally:
        run(f"umount {place}", tmp_path)


def test_what_is_asked_for_when_the_namenode_ends_is_done_by_the_next_one(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, tmp_path: Path
) -> None:
    keeper.mkdir("/a")
    keeper.write_bytes("/a/f", SMALL)
    file = mount_for(make_mount, guarded, keeper, "/a", tmp_path).path / "a/f"
    assert file.stat().st_size == len(SMALL)
    with ThreadPoolExecutor(1) as pool:
        stack = Path(f"/proc/{pool.submit(threading.get_native_id).result()}/stack")
        for ask in (lambda: os.setxattr(file, "user.a", b"new"), lambda: os.link(file, file.with_name("g"))):
            file.with_name("g").exists()
            guarded.namenode.pause()
            asking = pool.submit(ask)
            wait_until(lambda: "fuse" in stack.read_text(), "it is asked for")
            guarded.namenode.kill()
            guarded.namenode.start()
            asking.result()
    assert keeper.getxattr("/a/g", "user.a") == b"new"
