"""A directory of the folder is a link to the outside again and again, while others use what is in it. A watch on the
outside tells whether anything there was opened."""

from __future__ import annotations

import ctypes
import os
import threading
from contextlib import suppress
from pathlib import Path

from dfslib.errors import DfsError
from dfslib.export.changes import Changes
from dfslib.export.folder import Folder
from dfslib.model import FileType
from dfslib.runtime.system import DISK, EXECUTOR
from dfslib.wire import exports as wire

ALL_EVENTS = 0xFFF
"""inotify(7)"""
EXCHANGE = 2
HERE = -100
TURNS = 400
_libc = ctypes.CDLL(None, use_errno=True)


def test_nothing_outside_is_opened(tmp_path: Path) -> None:
    outside, root = tmp_path / "outside", tmp_path / "root"
    for folder in (outside, root, root / "d"):
        folder.mkdir()
        (folder / "file").write_text(folder.name)
    (root / "link").symlink_to("../outside")
    watch = _libc.inotify_init1(os.O_NONBLOCK)
    assert _libc.inotify_add_watch(watch, os.fsencode(outside), ALL_EVENTS) >= 0
    stop = threading.Event()
    names = [os.fsencode(root / name) for name in ("d", "link")]

    def exchange() -> None:
        while not stop.is_set():
            _libc.renameat2(HERE, names[0], HERE, names[1], EXCHANGE)

    racing = threading.Thread(target=exchange)
    racing.start()
    shared = Folder(os.fsencode(root), DISK, EXECUTOR)
    changes = Changes(shared, DISK, EXECUTOR)
    read, refused = set(), 0
    try:
        for turn in range(TURNS):
            for asked in (
                wire.Create(b"d/new", FileType.FILE, 0o644, exclusive=False),
                wire.Write(b"d/new", 0, 0, b"%d" % turn),
                wire.SetAttr(b"d/file", mode=0o640),
                wire.Rename(b"d/new", b"d/other"),
                wire.Remove(b"d/other", wire.Removal.TREE),
            ):
                try:
                    changes.run(asked, None)
                except DfsError:
                    refused += 1
            with suppress(DfsError):
                shared.entries(b"d", b"", 10)
                shared.stat(b"d/file", follow=True)
                file = shared.open(b"d/file")
                read.add(file.read(0, 10))
                file.close()
    finally:
        stop.set()
        racing.join()
        shared.close()
    assert refused, "the link was met"
    assert read == {b"d"}
    try:
        assert os.read(watch, 4096) == b"", "something outside was opened"
    except BlockingIOError:
        pass
    finally:
        os.close(watch)
    assert [path.name for path in outside.iterdir()] == ["file"]
