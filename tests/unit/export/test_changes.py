"""What others change in a folder: as whom they do it, and never outside of it."""

from __future__ import annotations

import errno
import os
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from dfslib.errors import (
    AccessDenied,
    DfsError,
    Exists,
    FileTooLarge,
    InvalidArgument,
    NoSpace,
    NotFound,
    NotPermitted,
    Stale,
)
from dfslib.export.changes import Changes, _make
from dfslib.export.folder import Folder
from dfslib.export.services import Uploads
from dfslib.export.uploads import UploadOptions, _Upload
from dfslib.model import FileType, User
from dfslib.runtime.beneath import open_beneath
from dfslib.runtime.system import DISK, EXECUTOR
from dfslib.wire import exports as wire
from dfslib.wire.conditions import NO_CONDITIONS

ANN = User(54321, 54321)
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "secret").write_text("secret")
    root = tmp_path / "root"
    (root / "in").mkdir(parents=True)
    (root / "out").symlink_to("..")
    (root / "file").write_text("file")
    return root


@pytest.fixture
def changes(root: Path) -> Iterator[Changes]:
    folder = Folder(os.fsencode(root), DISK, EXECUTOR)
    yield Changes(folder, DISK, EXECUTOR)
    folder.close()


@pytest.mark.parametrize("above", [b"..", b"out", b"in/../..", b"/tmp"])
def test_nothing_is_changed_outside(root: Path, changes: Changes, above: bytes) -> None:
    there = above + b"/secret"
    for asked in (
        wire.Create(above + b"/new", FileType.FILE, 0o644),
        wire.Remove(there, wire.Removal.TREE),
        wire.Rename(there, b"taken"),
        wire.Rename(b"file", there),
        wire.Link(there, b"taken"),
        wire.SetAttr(there, size=0),
        wire.SetAttr(there, mode=0),
        wire.Write(there, 0, 0, b"x"),
        wire.SetXattr(there, b"user.a", b""),
    ):
        with pytest.raises(AccessDenied):
            changes.run(asked, None)
    assert sorted(path.name for path in root.parent.iterdir()) == ["root", "secret"]
    assert (root.parent / "secret").read_text() == "secret"


@pytest.mark.parametrize("path", [b"", b".", b"..", b"in/.", b"in/.."])
def test_what_has_no_name_of_its_own_stays(changes: Changes, path: bytes) -> None:
    with pytest.raises(InvalidArgument):
        changes.run(wire.Remove(path, wire.Removal.TREE), None)


def test_a_tree_goes_without_what_its_links_lead_to(root: Path, changes: Changes) -> None:
    (root / "tree/below").mkdir(parents=True)
    (root / "tree/below/link").symlink_to(root / "in")
    (root / "in/kept").touch()
    changes.run(wire.Remove(b"tree", wire.Removal.TREE), None)
    assert not (root / "tree").exists()
    assert (root / "in/kept").exists()


def test_writes_go_to_the_file_that_was_meant(root: Path, changes: Changes) -> None:
    made = changes.run(wire.Create(b"new", FileType.FILE, 0o600), None)
    assert isinstance(made, wire.Found)
    written = changes.run(wire.Write(b"new", made.attr.ino, 2, b"abc"), None)
    assert isinstance(written, wire.Found)
    assert (written.attr.size, written.attr.version == made.attr.version) == (5, False)
    changes.run(wire.Write(b"new", made.attr.ino, None, b"d"), None)
    changes.run(wire.SetAttr(b"new", mode=0o6755), None)
    assert (root / "new").stat().st_mode & 0o7777 == 0o755
    assert (root / "new").read_bytes() == b"\0\0abcd"
    changes.run(wire.Rename(b"file", b"new"), None)
    with pytest.raises(Stale):
        changes.run(wire.Write(b"new", made.attr.ino, 0, b"x"), None)
    with pytest.raises(Exists):
        changes.run(wire.Create(b"new", FileType.FILE, 0o600), None)


def test_modes_hold_for_a_user(root: Path, changes: Changes) -> None:
    root.chmod(0o755)
    (root / "open").mkdir()
    (root / "open").chmod(0o1777)
    (root / "open/theirs").touch()
    made = changes.run(wire.Create(b"open/hers", FileType.FILE, 0o600), ANN)
    assert isinstance(made, wire.Found)
    if os.geteuid() == 0:
        assert (made.attr.uid, made.attr.gid) == (ANN.uid, ANN.gid)
        changes.run(wire.SetAttr(b"open/hers", mode=0o644), ANN)
        changes.run(wire.Remove(b"open/hers", wire.Removal.FILE), ANN)
    with pytest.raises(NotFound):
        changes.run(wire.Rename(b"open/none", b"open/new"), ANN)
    refused: list[tuple[type[DfsError], wire.Change]] = [
        (AccessDenied, wire.Create(b"new", FileType.FILE, 0o600)),
        (AccessDenied, wire.Remove(b"file", wire.Removal.FILE)),
        (AccessDenied, wire.Write(b"file", 0, 0, b"x")),
        (NotPermitted, wire.SetAttr(b"file", mode=0o777)),
        (NotPermitted, wire.Link(b"open/theirs", b"open/mine")),
        (NotPermitted, wire.Remove(b"open/theirs", wire.Removal.FILE)),
        (NotPermitted, wire.Rename(b"open/theirs", b"open/hers")),
    ]
    for error, asked in refused:
        with pytest.raises(error):
            changes.run(asked, ANN)


def test_a_tree_is_removed_however_deep_it_is(root: Path, changes: Changes) -> None:
    """Deeper than a path can say, and than Python calls itself."""
    here = os.open(root / "in", os.O_RDONLY)
    for _ in range(1100):
        os.mkdir("deeper", dir_fd=here)
        below = os.open("deeper", os.O_RDONLY, dir_fd=here)
        os.close(here)
        here = below
    os.close(os.open("file", os.O_CREAT, dir_fd=here))
    os.close(here)
    changes.run(wire.Remove(b"in", wire.Removal.TREE), None)
    assert sorted(path.name for path in root.iterdir()) == ["file", "out"]


def test_appends_of_all_are_whole(root: Path, changes: Changes) -> None:
    ino = changes.folder.stat(b"file").ino

    def append(who: int) -> None:
        with (root / "file").open("ab", buffering=0) as file:
            for _ in range(200):
                if who:
                    changes.run(wire.Write(b"file", ino, None, b"%d\n" % who), None)
                else:
                    file.write(b"0\n")

    (root / "file").write_bytes(b"")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(append, range(4)))
    assert sorted((root / "file").read_text().split()) == [str(who) for who in range(4) for _ in range(200)]


def upload(changes: Changes, path: bytes, *, append: bool, user: User | None = None) -> None:
    with closing(_Upload(changes.folder, changes, path, user, "part", Uploads(DISK, EXECUTOR))) as made:
        made.write(b"theirs")
        made.end(UploadOptions(append), NO_CONDITIONS)


@pytest.mark.parametrize("how", ["write", "O_APPEND", "truncate", "append"])
def test_no_file_grows_past_the_largest_size(
    root: Path, changes: Changes, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFS and tmpfs would let it. Not every disk has room for the real one, even as a hole."""
    ways: dict[str, Callable[[], object]] = {
        "write": lambda: changes.run(wire.Write(b"file", 0, 4, b"theirs"), None),
        "O_APPEND": lambda: changes.run(wire.Write(b"file", 0, None, b"theirs"), None),
        "truncate": lambda: changes.run(wire.SetAttr(b"file", size=10), None),
        "append": lambda: upload(changes, b"file", append=True),
    }
    grow = ways[how]
    (root / "file").chmod(0o4755)
    monkeypatch.setattr("dfslib.export.changes.FILE_SIZE_MAX", 9)
    with pytest.raises(FileTooLarge):
        grow()
    assert ((root / "file").read_text(), (root / "file").stat().st_mode & 0o7777) == ("file", 0o4755)
    monkeypatch.setattr("dfslib.export.changes.FILE_SIZE_MAX", 10)
    grow()
    assert (root / "file").stat().st_size == 10


@pytest.mark.parametrize("how", ["write", "truncate", "append", "put"])
def test_a_program_that_others_change_loses_its_privileges(root: Path, changes: Changes, how: str) -> None:
    (root / "file").chmod(0o6777)
    if how in ("append", "put"):
        upload(changes, b"file", append=how == "append")
    else:
        changes.run(wire.Write(b"file", 0, 0, b"x") if how == "write" else wire.SetAttr(b"file", size=1), None)
    assert (root / "file").stat().st_mode & 0o7777 == 0o777


@pytest.fixture
def bound(root: Path) -> Iterator[Path]:
    """A file outside, on the same file system, that bind mounts show as `file` and as `in/bound/kept`."""
    kept = root.parent / "outside/kept"
    kept.parent.mkdir()
    kept.write_text("kept")
    (root / "in/bound").mkdir()
    with ExitStack() as mounts:
        for source, target in ((kept.parent, root / "in/bound"), (kept, root / "file")):
            if subprocess.run(["mount", "--bind", source, target], check=False).returncode:
                pytest.skip("needs the right to mount")
            mounts.callback(subprocess.run, ["umount", "-l", str(target)], check=True)
        yield kept


@pytest.mark.parametrize("path", [b"in", b"in/bound", b"in/bound/kept"])
def test_nothing_is_removed_through_a_bind_mount(changes: Changes, bound: Path, path: bytes) -> None:
    with pytest.raises(AccessDenied):
        changes.run(wire.Remove(path, wire.Removal.TREE), None)
    assert bound.exists()


@pytest.mark.parametrize("path", [b"file", b"in/bound/kept"])
def test_nothing_is_read_or_written_through_a_bind_mount(changes: Changes, bound: Path, path: bytes) -> None:
    for asked in (wire.Write(path, 0, 0, b"x"), wire.SetAttr(path, size=0), wire.Link(path, b"taken")):
        with pytest.raises(AccessDenied):
            changes.run(asked, None)
    with pytest.raises(AccessDenied):
        upload(changes, path, append=True)
    with pytest.raises(AccessDenied):
        changes.folder.open(path)
    assert bound.read_text() == "kept"


@as_root
def test_a_link_is_its_makers_and_its_target_stays_as_it_is(root: Path, changes: Changes) -> None:
    root.chmod(0o777)
    before = (root.parent / "secret").stat()
    changes.run(wire.Create(b"link", FileType.SYMLINK, 0o777, target=os.fsencode(root.parent / "secret")), ANN)
    changes.run(wire.SetAttr(b"link", follow=False, gid=ANN.gid, mtime_ns=7), ANN)
    link = (root / "link").lstat()
    assert (link.st_uid, link.st_gid, link.st_mtime_ns) == (ANN.uid, ANN.gid, 7)
    assert (root.parent / "secret").stat() == before


@as_root
@pytest.mark.parametrize("group", [0, 777])
def test_a_directory_hands_its_group_on(root: Path, changes: Changes, group: int) -> None:
    os.chown(root / "in", 0, group)
    changes.run(wire.SetAttr(b"in", mode=0o2777), None)
    changes.run(wire.Create(b"in/new", FileType.DIRECTORY, 0o750), ANN)
    made = (root / "in/new").stat()
    assert (made.st_gid, made.st_mode & 0o7777) == (group, 0o2750)


@as_root
def test_a_user_writes_the_read_only_file_that_she_has_open(root: Path, changes: Changes) -> None:
    root.chmod(0o777)
    changes.run(wire.Create(b"new", FileType.FILE, 0o444), ANN)
    ino = changes.folder.stat(b"new").ino
    for asked in (wire.Write(b"new", ino, 0, b"abc"), wire.SetAttr(b"new", size=2, ino=ino)):
        changes.run(asked, ANN)
        with pytest.raises(AccessDenied):
            changes.run(asked, User(1, 1))
    for closed in (wire.SetAttr(b"new", size=0), wire.SetAttr(b"new", opens=True)):
        with pytest.raises(AccessDenied):
            changes.run(closed, ANN)
    assert (root / "new").read_bytes() == b"ab"


def test_nothing_is_changed_where_a_path_leads_to_another_inode_than_is_meant(root: Path, changes: Changes) -> None:
    (root / "in" / "x").touch()
    before = [(path, path.lstat().st_ctime_ns) for path in (root, root / "file", root / "in", root / "in" / "x")]
    for asked in (
        wire.Create(b"in/new", FileType.FILE, 0o644, within=1),
        wire.Remove(b"in/x", wire.Removal.FILE, within=1),
        wire.Rename(b"in/x", b"y", within=1),
        wire.Rename(b"file", b"in/x", to_within=1),
        wire.Link(b"file", b"y", meant=1),
        wire.Link(b"file", b"in/y", to_within=1),
        wire.SetAttr(b"file", mode=0o666, size=0, meant=1),
        wire.SetXattr(b"file", b"user.a", b"", meant=1),
        wire.Sync(b"file", meant=1),
    ):
        with pytest.raises(Stale):
            changes.run(asked, None)
    assert [(path, path.lstat().st_ctime_ns) for path, _ in before] == before


def test_of_renames_that_replace_nothing_one_gets_the_name(root: Path, changes: Changes) -> None:
    def rename(name: bytes) -> None:
        with suppress(Exists):
            changes.run(wire.Rename(b"in/" + name, b"in/taken", noreplace=True), None)

    with ThreadPoolExecutor(4) as pool:
        for _ in range(200):
            for name in "abcd":
                (root / "in" / name).touch()
            list(pool.map(rename, [b"a", b"b", b"c", b"d"]))
            assert len(list((root / "in").iterdir())) == 4
            (root / "in" / "taken").unlink()


def test_an_upload_goes_to_its_name_though_the_file_is_moved_meanwhile(
    root: Path, changes: Changes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def open_and_move(directory: int, path: bytes, flags: int) -> int:
        descriptor = open_beneath(directory, path, flags)
        if path == b"file":
            (root / "file").rename(root / "file~")
        return descriptor

    monkeypatch.setattr("dfslib.export.folder.open_beneath", open_and_move)
    upload(changes, b"file", append=False)
    assert [(root / name).read_text() for name in ("file", "file~")] == ["theirs", "file"]


@pytest.mark.parametrize("others", ["", " and the owner's"])
def test_an_append_that_fails_takes_back_its_own_bytes_alone(
    root: Path, changes: Changes, monkeypatch: pytest.MonkeyPatch, others: str
) -> None:
    def fail(_: object, descriptor: int) -> None:
        monkeypatch.undo()
        with (root / "file").open("a") as file:
            file.write(others)
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(type(DISK), "sync_file", fail)
    with pytest.raises(NoSpace):
        upload(changes, b"file", append=True)
    assert (root / "file").read_text() == (f"filetheirs{others}" if others else "file")


@as_root
def test_who_replaces_the_content_does_not_get_the_file(root: Path, changes: Changes) -> None:
    root.chmod(0o777)
    os.chown(root / "file", 1001, ANN.gid)
    (root / "file").chmod(0o660)
    upload(changes, b"file", append=False, user=ANN)
    assert ((root / "file").stat().st_uid, (root / "file").read_text()) == (1001, "theirs")


@pytest.mark.parametrize("name", ["new", "file"])
@pytest.mark.parametrize("exclusive", [False, True])
def test_a_name_is_removed_while_it_is_made(
    root: Path, changes: Changes, monkeypatch: pytest.MonkeyPatch, name: str, exclusive: bool
) -> None:
    def make_and_lose(directory: int, entry: bytes, asked: wire.Create) -> int:
        try:
            return _make(directory, entry, asked)
        finally:
            (root / name).unlink()

    monkeypatch.setattr("dfslib.export.changes._make", make_and_lose)
    with pytest.raises(Exists) if exclusive and name == "file" else ExitStack():
        found = changes.run(wire.Create(name.encode(), FileType.FILE, 0o640, exclusive=exclusive), None)
        assert isinstance(found, wire.Found)
        assert (found.attr.mode, found.attr.size) == (0o640, 0)
