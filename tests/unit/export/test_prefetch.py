"""What the disk fetches ahead."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from dfslib.export.folder import Folder
from dfslib.export.prefetch import Prefetcher
from dfslib.runtime.system import DISK, EXECUTOR


@pytest.mark.parametrize(("opens", "expected"), [(3, []), (100, ["short"])])
def test_short_files_are_fetched_once_for_who_reads_many(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, opens: int, expected: list[str]
) -> None:
    (root := tmp_path / "root").mkdir()
    for path, size in ((tmp_path / "secret", 1), (root / "short", 1), (root / "long", 1 << 20)):
        path.write_bytes(bytes(size))
    (root / "link").symlink_to("../secret")
    os.mkfifo(root / "fifo")
    fetched: list[str] = []
    monkeypatch.setattr(
        os, "posix_fadvise", lambda file, *_: fetched.append(Path(f"/proc/self/fd/{file}").readlink().name)
    )
    with closing(Folder(os.fsencode(root), DISK, EXECUTOR)) as folder, ThreadPoolExecutor(1) as pool:
        folder.is_local = True
        neighbours = Prefetcher(pool, lambda: 0.0)
        for number in range(opens):
            neighbours.missed(folder, b"%d" % number)
    assert fetched == expected
