"""Programs on two mounts change the same few names at once. Then both mounts show what a new one does.

`tests/simulation/trials/views.py` tries more orders; here the kernel's own caches take part.
"""

from __future__ import annotations

import errno
import os
import stat
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random

import pytest

from dfslib.vfs.cache.kernel import CACHE_S
from tests.cluster.harness.real_cluster import wait_until
from tests.mount.real_mount import MakeSharedMount, Mount, waits_for_mount

DIRECTORIES = ("d", "e", "d/s", "e/s")
FILES = ("d/a", "d/b", "e/a", "d/s/a", "e/s/a")
TREES = 40
CALLS = 6
"""Of a program in a tree. They are few, since a later change corrects what a mount knows."""
SOON_S = CACHE_S / 4
"""Before the kernel asks again by itself."""
EXPECTED = (errno.ENOENT, errno.EEXIST, errno.ENOTEMPTY, errno.EINVAL, errno.ESTALE)


def call(tree: Path, chance: Random) -> None:
    file, other_file = (tree / name for name in chance.sample(FILES[: chance.choice((2, 3, 5))], 2))
    directory, other_directory = (tree / name for name in chance.sample(DIRECTORIES, 2))
    calls: list[Callable[[], object]] = [
        *[lambda: file.rename(other_file), lambda: file.write_bytes(chance.randbytes(chance.randrange(9)))] * 3,
        lambda: file.hardlink_to(other_file),
        lambda: os.truncate(file, chance.randrange(9)),
        lambda: chance.choice((file, directory)).chmod(chance.randrange(0o700, 0o777)),
        lambda: directory.rename(other_directory),
        lambda: list(directory.iterdir()),
        *(file.unlink, file.stat, file.read_bytes, directory.mkdir, directory.rmdir),
    ]
    try:
        chance.choice(calls)()
    except OSError as error:
        if error.errno not in EXPECTED:
            raise


def program(tree: Path, seed: str) -> None:
    chance = Random(seed)
    for _ in range(CALLS):
        call(tree, chance)


def attributes(path: Path) -> object:
    found = path.stat()
    return found.st_ino, stat.filemode(found.st_mode), found.st_nlink, found.st_size


def content(path: Path) -> object:
    return sorted(one.name for one in path.iterdir()) if path.is_dir() else path.read_bytes()


def view(top: Path, look: Callable[[Path], object]) -> dict[str, object]:
    seen = {}
    for name in (f"{tree}/{name}" for tree in range(TREES) for name in (*DIRECTORIES, *FILES)):
        with suppress(FileNotFoundError):
            seen[name] = look(top / name)
    return seen


def agree(top: Path, new: Path, look: Callable[[Path], object]) -> None:
    with suppress(AssertionError):  # the next line says what differs
        wait_until(lambda: view(top, look) == view(new, look), "they agree", SOON_S)
    assert view(top, look) == view(new, look)


def test_mounts_show_what_a_new_one_does(folder: Path, other_mount: Mount, make_shared_mount: MakeSharedMount) -> None:
    seed = os.environ.get("DFS_SEED") or Random().randrange(1 << 30)
    print(f"DFS_SEED={seed}")
    tops = [folder, other_mount.path / folder.name]
    with ThreadPoolExecutor(4) as pool:
        for tree in map(str, range(TREES)):
            for name in FILES[:4]:
                (folder / tree / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / tree / name).write_text(name)
            list(pool.map(program, [top / tree for top in tops * 2], [f"{seed} {tree} {one}" for one in range(4)]))
    new = make_shared_mount()
    for look in (attributes, content):  # in this order, since an open corrects a name
        for top in tops:
            agree(top, new.path / folder.name, look)
    new.stop()


@contextmanager
def moving(mount: Mount, old: Path, new: Path) -> Iterator[None]:
    """Inside, the kernel has found what it is to move, and the namenode has not heard of that."""
    old.stat()
    mount.pause()
    with subprocess.Popen(["mv", "-T", old, new]) as mover:
        try:
            wait_until(lambda: waits_for_mount(mover.pid), "it waits for the mount")
            yield
        finally:
            mount.resume()
    assert mover.returncode == 0


def test_names_are_moved_while_others_change_them(folder: Path, other_mount: Mount) -> None:
    """The kernel corrects the name that leads elsewhere. Before, it has heard of one that is right, and kept it."""
    there = other_mount.path / folder.name
    (folder / "home").mkdir()
    (folder / "log").write_text("first")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=there / "home") as worker:
        with moving(other_mount, there / "home", there / "moved"):
            (folder / "home").rename(folder / "away")
            (folder / "away").rename(folder / "home")
        with moving(other_mount, there / "log", there / "taken"):
            (folder / "log").rename(folder / "rotated")
            (folder / "log").write_text("second")
        wait_until(lambda: attributes(there / "taken") == attributes(folder / "taken"), "they agree", SOON_S)
        assert Path(f"/proc/{worker.pid}/cwd").readlink() == there / "moved"


@pytest.mark.parametrize("is_replaced", [False, True])
def test_names_are_made_in_a_directory_that_another_host_has_just_moved(
    folder: Path, other_mount: Mount, is_replaced: bool
) -> None:
    """The kernel does not try these calls again: programs would see ESTALE."""
    there = other_mount.path / folder.name
    (folder / "old/below").mkdir(parents=True)
    (there / "old/below").stat()
    (folder / "old").rename(folder / "new")
    if is_replaced:
        (folder / "old/below").mkdir(parents=True)
    (there / "new/made").mkdir()
    (there / "new/below/link").symlink_to("anywhere")
    assert (folder / "new/made").is_dir() and (folder / "new/below/link").is_symlink()
