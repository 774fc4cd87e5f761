"""What others see of a folder, and that nothing leads out of it."""

from __future__ import annotations

import ctypes
import os
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from dfslib.errors import (
    AccessDenied,
    InputOutput,
    InvalidArgument,
    IsADirectory,
    NoSuchOffset,
    NotADirectory,
    NotFound,
    Stale,
)
from dfslib.export.folder import Folder
from dfslib.model import FileType, User
from dfslib.runtime.system import DISK, EXECUTOR
from tests.deadline import DEADLINE_S

GIB = 1 << 30


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "secret").write_text("secret")
    root = tmp_path / "root"
    root.mkdir()
    return root


@pytest.fixture
def folder(root: Path) -> Iterator[Folder]:
    folder = Folder(os.fsencode(root), DISK, EXECUTOR)
    yield folder
    folder.close()


def read(folder: Folder, path: bytes) -> bytes:
    file = folder.open(path)
    try:
        return file.read(0, file.attr.size)
    finally:
        file.close()


def names(folder: Folder, path: bytes = b"") -> list[bytes]:
    return [entry.name for entry in folder.entries(path, b"", 1000)[0]]


def test_attributes_are_the_disk_s(root: Path, folder: Folder) -> None:
    file = root / "a"
    file.write_bytes(b"12345")
    file.chmod(0o640)
    os.utime(file, ns=(1, 1_700_000_000_123_456_789))
    (root / "b").hardlink_to(file)
    found, there = folder.stat(b"a"), file.stat()
    assert (found.type, found.mode, found.size, found.nlink) == (FileType.FILE, 0o640, 5, 2)
    assert (found.mtime_ns, found.atime_ns, found.ctime_ns) == (1_700_000_000_123_456_789, 1, there.st_ctime_ns)
    assert (found.uid, found.gid) == (there.st_uid, there.st_gid)
    assert folder.stat(b"b") == found
    assert folder.stat(b"").is_dir


def test_names_of_any_bytes_links_and_others(root: Path, folder: Folder) -> None:
    odd = b"\xff\xfe \n%41"
    (root / os.fsdecode(odd)).write_text("odd")
    (root / "link").symlink_to(os.fsdecode(odd))
    os.mkfifo(root / "fifo")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(root / "socket"))
    assert names(folder) == sorted([odd, b"link", b"fifo", b"socket"])
    assert read(folder, odd) == read(folder, b"link") == b"odd"
    link = folder.stat(b"link")
    assert (link.type, link.target, link.size) == (FileType.SYMLINK, odd, len(odd))
    assert folder.stat(b"link", follow=True).type is FileType.FILE
    for path in (b"fifo", b"socket"):  # neither is opened, nor waited for
        with pytest.raises(InvalidArgument):
            folder.open(path)


def test_errors_are_those_of_the_system(root: Path, folder: Folder) -> None:
    (root / "file").write_text("")
    with pytest.raises(NotFound):
        folder.stat(b"none")
    with pytest.raises(NotADirectory):
        folder.stat(b"file/below")
    with pytest.raises(NotADirectory):
        folder.entries(b"file", b"", 10)
    with pytest.raises(IsADirectory):
        folder.open(b"")


@pytest.mark.parametrize("path", [b"..", b"../secret", b"out", b"out/secret", b"absolute", b"in/../../secret", b"/etc"])
def test_nothing_leads_out(root: Path, folder: Folder, path: bytes) -> None:
    (root / "in").mkdir()
    (root / "out").symlink_to("..")
    (root / "absolute").symlink_to(root.parent / "secret")
    with pytest.raises(AccessDenied):
        folder.stat(path, follow=True)
    with pytest.raises(AccessDenied):
        folder.open(path)
    with pytest.raises(AccessDenied):
        folder.entries(path, b"", 10)
    with pytest.raises(AccessDenied):
        folder.xattrs(path, follow=True)


def test_no_race_leads_out(root: Path, folder: Folder) -> None:
    """A directory gives way to a link and comes back, all the time, while others read through it."""
    (root / "a").mkdir()
    (root / "a/secret").write_text("open")
    (root / "link").symlink_to("..")
    stop = threading.Event()

    def swap() -> None:
        while not stop.is_set():
            exchange(root / "a", root / "link")

    swapping = threading.Thread(target=swap)
    swapping.start()
    found = {"open": 0, "refused": 0}
    try:
        deadline_s = time.monotonic() + DEADLINE_S
        while min(found.values()) < 200 and time.monotonic() < deadline_s:
            try:
                found[read(folder, b"a/secret").decode()] += 1
            except (AccessDenied, NotFound, Stale):
                found["refused"] += 1
    finally:
        stop.set()
        swapping.join()
    assert set(found) == {"open", "refused"}


def exchange(one: Path, other: Path) -> None:
    """renameat2(2) with RENAME_EXCHANGE."""
    libc = ctypes.CDLL(None, use_errno=True)
    assert libc.renameat2(-100, os.fsencode(one), -100, os.fsencode(other), 2) == 0


def test_what_has_changed_is_not_read_on(root: Path, folder: Folder) -> None:
    path = root / "file"
    path.write_bytes(b"one")
    file = folder.open(b"file")
    path.write_bytes(b"two")
    with pytest.raises(Stale):
        file.read(0, 3)
    file.close()
    now = folder.stat(b"file")
    (root / "new").write_bytes(b"new")
    (root / "new").replace(path)
    with pytest.raises(Stale):
        folder.open_version(b"file", now.version)


def test_each_of_many_quick_changes_is_another_version(root: Path, folder: Folder) -> None:
    """Also of those that the disk's clock gives one time."""
    path = root / "file"
    path.write_bytes(b"0")
    seen = set()
    for number in range(20):
        with path.open("r+b") as file:
            file.write(b"%d" % (number % 10))
        seen.add(folder.stat(b"file").version)
    assert len(seen) == 20


def test_holes_and_sizes_past_4_gib(root: Path, folder: Folder) -> None:
    with (root / "large").open("wb") as file:
        file.seek(5 * GIB)
        file.write(b"end")
    attr = folder.stat(b"large")
    assert attr.size == 5 * GIB + 3
    assert attr.allocated < 1 << 20
    assert folder.seek(b"large", attr.version, 0, hole=False) == 5 * GIB
    assert folder.seek(b"large", attr.version, 0, hole=True) == 0
    with pytest.raises(NoSuchOffset):
        folder.seek(b"large", attr.version, 6 * GIB, hole=False)
    file_there = folder.open(b"large")
    assert file_there.read(5 * GIB, 6 * GIB) == b"end"
    file_there.close()


def test_pages_of_a_directory_have_each_name_once(root: Path, folder: Folder) -> None:
    for number in range(250):
        (root / f"{number:03}").touch()
    found: list[bytes] = []
    more = True
    while more:
        page, more = folder.entries(b"", found[-1] if found else b"", 100)
        found += [entry.name for entry in page]
    assert found == [b"%03d" % number for number in range(250)]
    (root / "0005").touch()
    assert names(folder)[1] == b"0005"


def test_modes_hold_for_a_user(root: Path, folder: Folder) -> None:
    (root / "open").mkdir(mode=0o755)
    (root / "closed").mkdir()
    for where in ("open", "closed"):
        (root / where / "file").write_text("content")
        (root / where / "file").chmod(0o644)
    (root / "closed").chmod(0o700)
    root.chmod(0o755)
    (root / "way").symlink_to("closed/file")
    stranger = User(54321, 54321)
    assert folder.stat(b"open/file", stranger).size == 7
    folder.open(b"open/file", stranger).close()
    for path in (b"closed/file", b"way"):
        with pytest.raises(AccessDenied):
            folder.open(path, stranger)
    with pytest.raises(AccessDenied):
        folder.entries(b"closed", b"", 10, stranger)
    (root / "open/file").chmod(0o600)
    with pytest.raises(AccessDenied):
        folder.open(b"open/file", stranger)


def test_extended_attributes(root: Path, folder: Folder) -> None:
    (root / "file").write_text("")
    os.setxattr(root / "file", "user.colour", b"blue")
    assert folder.xattrs(b"file") == {b"user.colour": b"blue"}


def test_a_folder_that_is_made_anew(root: Path, folder: Folder) -> None:
    (root / "old").touch()
    root.rename(root.with_name("moved"))
    folder.refresh()
    with pytest.raises(InputOutput):
        names(folder)
    root.mkdir()
    (root / "new").touch()
    folder.refresh()
    assert names(folder) == [b"new"]


def test_a_link_in_place_of_the_folder_is_not_followed(root: Path, folder: Folder) -> None:
    root.rename(root.with_name("moved"))
    root.symlink_to("/")
    folder.refresh()
    with pytest.raises(InputOutput):
        names(folder)


def test_space(folder: Folder) -> None:
    space = folder.space()
    assert 0 < space.available <= space.free <= space.total
