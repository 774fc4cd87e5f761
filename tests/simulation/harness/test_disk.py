"""What of a folder outlives the power."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from tests.simulation.harness.disk import Disk, Seen


def sync(disk: Disk, path: Path) -> None:
    fd = os.open(path, os.O_RDONLY)
    try:
        disk.synced(disk.look(fd))
    finally:
        os.close(fd)


def fail(disk: Disk, seen: list[Seen]) -> None:
    disk.is_failing = True
    with pytest.raises(OSError, match="Input/output"):
        disk.synced(seen)
    disk.is_failing = False


def after(folder: Path, seed: int, *, sync_names: bool) -> dict[str, bytes]:
    """A file that is replaced: the new one is synced, then renamed over the old one."""
    disk = Disk(folder / "now", random.Random(seed))
    disk.folder.mkdir(parents=True)
    (disk.folder / "file").write_bytes(b"old")
    disk.synced(disk.look_at_all())
    (disk.folder / "new").write_bytes(b"new")
    sync(disk, disk.folder / "new")
    (disk.folder / "new").rename(disk.folder / "file")
    if sync_names:
        sync(disk, disk.folder)
    disk.lose_power(folder / "next")
    return {path.name: path.read_bytes() for path in disk.folder.iterdir()}


def test_what_was_synced_is_there_and_a_rename_is_whole(tmp_path: Path) -> None:
    assert after(tmp_path / "synced", 1, sync_names=True) == {"file": b"new"}
    found = [after(tmp_path / str(seed), seed, sync_names=False) for seed in range(20)]
    assert {one["file"] for one in found} == {b"old", b"new"}
    assert all(len(one) == 1 for one in found)


def test_what_was_not_synced_is_absent_torn_or_zeros(tmp_path: Path) -> None:
    data = b"x" * 10_000
    found = set()
    for seed in range(40):
        disk = Disk(tmp_path / f"{seed}", random.Random(seed))
        disk.folder.mkdir()
        (disk.folder / "file").write_bytes(data)
        sync(disk, disk.folder)
        disk.lose_power(tmp_path / f"{seed}-next")
        found.add((disk.folder / "file").read_bytes())
    assert found == {b"", data[:4096], data[:8192], data, bytes(10_000)}


def test_what_a_sync_has_failed_to_write_no_later_one_writes(tmp_path: Path) -> None:
    disk = Disk(tmp_path / "now", random.Random(1))
    disk.folder.mkdir()
    (disk.folder / "file").write_bytes(b"")
    disk.synced(disk.look_at_all())
    (disk.folder / "file").write_bytes(b"more")
    disk.is_failing = True
    with pytest.raises(OSError, match="Input/output"):
        sync(disk, disk.folder / "file")
    disk.is_failing = False
    sync(disk, disk.folder / "file")
    assert (disk.folder / "file").read_bytes() == b"more", "as the kernel has it"
    assert disk.durable(disk.folder / "file") == b""


def test_a_page_that_was_given_up_is_written_only_once_it_changes(tmp_path: Path) -> None:
    disk, file = Disk(tmp_path, random.Random(1)), tmp_path / "file"
    file.write_bytes(b"a" * 8192)
    fail(disk, disk.look_at_all())
    with file.open("r+b") as opened:
        opened.seek(4096)
        opened.write(b"b" * 5000)
    sync(disk, file)
    assert disk.durable(file) == bytes(4096) + b"b" * 5000


def test_a_page_that_was_given_up_is_written_once_it_gets_the_same_bytes_anew(tmp_path: Path) -> None:
    disk, file = Disk(tmp_path, random.Random(1)), tmp_path / "file"
    file.write_bytes(b"a" * 3 * 4096)
    fail(disk, disk.look_at_all())
    with file.open("rb") as opened:
        disk.dirtied(opened.fileno(), 8000, 192)
    sync(disk, file)
    assert disk.durable(file) == bytes(4096) + b"a" * 4096


def test_a_slow_sync_that_fails_does_not_bring_back_what_a_later_one_has_given_up(tmp_path: Path) -> None:
    disk, file = Disk(tmp_path, random.Random(1)), tmp_path / "file"
    file.write_bytes(b"old")
    slow = disk.look_at_all()
    file.write_bytes(b"newer")
    fail(disk, disk.look_at_all())
    fail(disk, slow)
    disk.synced(disk.look_at_all())
    assert disk.durable(file) == b""


def test_a_sync_is_told_of_what_has_failed_while_it_ran(tmp_path: Path) -> None:
    disk = Disk(tmp_path, random.Random(1))
    (tmp_path / "file").write_bytes(b"content")
    slow = disk.look_at_all()
    fail(disk, disk.look_at_all())
    with pytest.raises(OSError, match="Input/output"):
        disk.synced(slow)


def test_a_sync_that_fails_gives_up_no_name_that_was_durable(tmp_path: Path) -> None:
    for seed in range(10):
        disk = Disk(tmp_path / f"now{seed}", random.Random(seed))
        disk.folder.mkdir()
        (disk.folder / "file").touch()
        disk.synced(disk.look_at_all())
        fail(disk, disk.look_at_all())
        for old, new in (("file", "other"), ("other", "file")):
            (disk.folder / old).rename(disk.folder / new)
            disk.synced(disk.look_at_all())
        disk.lose_power(tmp_path / f"next{seed}")
        assert [path.name for path in disk.folder.iterdir()] == ["file"]


def test_a_slow_sync_does_not_bring_back_a_name_that_a_later_one_has_not_seen(tmp_path: Path) -> None:
    for seed in range(10):
        disk = Disk(tmp_path / f"now{seed}", random.Random(seed))
        disk.folder.mkdir()
        disk.synced(disk.look_at_all())
        (disk.folder / "file").touch()
        slow = disk.look_at_all()
        (disk.folder / "file").unlink()
        disk.synced(disk.look_at_all())
        disk.synced(slow)
        disk.lose_power(tmp_path / f"next{seed}")
        assert not any(disk.folder.iterdir())


def test_a_slow_sync_does_not_undo_one_that_has_overtaken_it(tmp_path: Path) -> None:
    """Seed 858951 took from a datanode the key that it had synced."""
    for seed in range(10):
        disk = Disk(tmp_path / f"now{seed}", random.Random(seed))
        disk.folder.mkdir()
        (disk.folder / "changed").write_bytes(b"old")
        (disk.folder / "removed").write_bytes(b"old")
        slow = disk.look_at_all()
        (disk.folder / "changed").write_bytes(b"newer")
        (disk.folder / "removed").unlink()
        disk.synced(disk.look_at_all())
        disk.synced(slow)
        disk.lose_power(tmp_path / f"next{seed}")
        assert {path.name: path.read_bytes() for path in disk.folder.iterdir()} == {"changed": b"newer"}


def test_a_sync_leaves_nothing_to_one_that_has_not_ended(tmp_path: Path) -> None:
    """Its process may have been killed."""
    disk = Disk(tmp_path, random.Random(1))
    (tmp_path / "file").write_bytes(b"content")
    disk.look_at_all()
    disk.synced(disk.look_at_all())
    assert disk.durable(tmp_path / "file") == b"content"


def test_what_has_rotted_is_known_until_it_is_gone(tmp_path: Path) -> None:
    disk = Disk(tmp_path, random.Random(1))
    assert disk.rot() == 0
    (tmp_path / "blocks" / "00").mkdir(parents=True)
    blocks = [tmp_path / "blocks" / "00" / str(number) for number in range(20)]
    for path in blocks:
        path.write_bytes(b"whole")
    count = disk.rot()
    rotten = [path for path in blocks if path.read_bytes() != b"whole"]
    assert 0 < count < len(blocks)
    assert sorted(disk.rotten()) == sorted(path.name for path in rotten)
    assert len(rotten) == count
    rotten[0].unlink()
    for path in rotten[1:]:
        path.write_bytes(b"whole")
    assert disk.rotten() == []


def test_a_block_whose_bits_have_changed_back_is_not_rotten(tmp_path: Path) -> None:
    """Seed 521643 changed one bit twice, and waited for the scrubber to find a block that was whole."""
    disk = Disk(tmp_path, random.Random(1))
    block = tmp_path / "blocks" / "00" / "0"
    block.parent.mkdir(parents=True)
    block.write_bytes(b"w")
    changed_back = 0
    for _ in range(3000):
        count, is_whole = disk.rot(), block.read_bytes() == b"w"
        assert disk.rotten() == ([] if is_whole else [block.name])
        changed_back += count * is_whole
    assert changed_back


def test_a_directory_that_was_removed_comes_back_as_one(tmp_path: Path) -> None:
    """Only its name was ever synced."""
    found = set()
    for seed in range(10):
        disk = Disk(tmp_path / f"now{seed}", random.Random(seed))
        (disk.folder / "directory").mkdir(parents=True)
        sync(disk, disk.folder)
        (disk.folder / "directory").rmdir()
        disk.lose_power(tmp_path / f"next{seed}")
        found |= {path.is_dir() for path in disk.folder.iterdir()}
    assert found == {True}
