"""A member's log on its disk: what outlives crashes and damage."""

from __future__ import annotations

from io import BytesIO
from pathlib import Path

import msgspec
import pytest

from dfslib.errors import InputOutput
from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.raft.core import HardState, Write
from dfslib.namenode.replication.raft.entries import Base, Entry
from dfslib.namenode.replication.raft.log import LogFiles, begin, is_begun
from dfslib.namenode.replication.raft.members import Peer
from dfslib.runtime.system import DISK
from dfslib.wire.frames import frame, read_frames

OWN = "some folder"
PEERS = [Peer(2, "http://b/", "another"), Peer(1, "http://a/", OWN)]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    begin(tmp_path / "log", OWN, PEERS, DISK)
    return tmp_path / "log"


def entries(first: int, last: int, term: int = 2) -> list[Entry]:
    return [Entry(index, term, index - 1, b"commit %d of %d" % (index, term)) for index in range(first, last + 1)]


def add(files: LogFiles, first: int, last: int, term: int = 2) -> None:
    """As a core would have it written."""
    new = entries(first, last, term)
    files.take(Write(HardState(term, OWN), files.entries.base_at(first - 1), False, new, ()))
    if files.entries.last >= first:
        files.entries.cut(first)
    files.entries.append(new)


def here(files: LogFiles) -> list[Entry]:
    return files.entries.after(files.entries.base.index, 1 << 30)


def reopened(folder: Path) -> LogFiles:
    files = LogFiles(folder, OWN, DISK)
    files.close()
    return files


def paths(folder: Path) -> list[Path]:
    return sorted(folder.glob("*.log"))


def flip(path: Path, at: int, bits: int) -> None:
    content = bytearray(path.read_bytes())
    content[at] ^= bits
    path.write_bytes(content)


def test_a_new_group_has_its_members(folder: Path) -> None:
    assert is_begun(folder)
    files = reopened(folder)
    assert files.state == HardState(1)
    assert [member.peer for member in files.entries.members] == PEERS[::-1]
    with pytest.raises(ValueError):
        begin(folder, OWN, PEERS, DISK)


def test_what_was_written_is_there(folder: Path) -> None:
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 4)
    add(files, 5, 5)
    add(files, 4, 6, term=3)
    files.close()
    files = reopened(folder)
    assert here(files) == [*entries(2, 3), *entries(4, 6, term=3)]
    assert files.state == HardState(3, OWN)


def test_another_members_log_is_refused(folder: Path) -> None:
    with pytest.raises(InputOutput):
        LogFiles(folder, "another", DISK)


def test_a_write_that_was_broken_off_is_passed_over(folder: Path) -> None:
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 2)
    before = paths(folder)[0].read_bytes()
    synced = (folder / "synced").read_bytes()
    add(files, 3, 3)
    files.close()
    after = paths(folder)[0].read_bytes()
    changed = next(place for place, (a, b) in enumerate(zip(before, after, strict=False)) if a != b)
    (folder / "synced").write_bytes(synced)
    for torn in range(changed, changed + 60, 7):
        paths(folder)[0].write_bytes(after[:torn] + bytes(len(after) - torn))
        files = LogFiles(folder, OWN, DISK)
        assert here(files) == entries(2, 2)
        assert not files.state.is_damaged
        add(files, 3, 4)
        files.close()
        assert here(reopened(folder)) == entries(2, 4)
        (folder / "synced").write_bytes(synced)


def test_any_bit_that_has_flipped_is_set_right(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also in a last record that was acknowledged, and of which `synced` does not tell behind a power cut."""
    monkeypatch.setattr(segments, "_AHEAD_BYTES", 100)
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 2)
    add(files, 3, 3, term=3)
    files.close()
    (folder / "synced").write_bytes(b"")
    reopened(folder)
    [path] = paths(folder)
    whole = path.read_bytes()
    for at in reversed(range(len(whole))):
        flip(path, at, 1 << at % 8)
        files = reopened(folder)
        assert here(files) == [*entries(2, 2), *entries(3, 3, term=3)]
        assert files.state == HardState(3, OWN)
        assert path.read_bytes() == whole


def test_a_torn_write_is_not_taken_for_a_flipped_bit(folder: Path) -> None:
    """Of torn records of a MiB, one in 500 is a bit away from another one with their CRC32C."""
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 2)
    files.close()
    reopened(folder)
    [path] = paths(folder)
    before, synced = path.read_bytes(), (folder / "synced").read_bytes()
    files = LogFiles(folder, OWN, DISK)
    add(files, 3, 3)
    files.close()
    payload = next(read_frames(BytesIO(path.read_bytes()[len(before) :]), 1000))
    path.write_bytes(before + frame(payload.replace(b"commit", b"\1\0\0\0\0\0")).replace(b"\1\0\0\0\0\0", bytes(6)))
    (folder / "synced").write_bytes(synced)
    files = reopened(folder)
    assert here(files) == entries(2, 2)
    assert not files.state.is_damaged


def test_the_build_before_reads_records_with_their_second_checksum(folder: Path) -> None:
    payload = next(read_frames(BytesIO(paths(folder)[0].read_bytes()), 1000))
    fields = [
        ("number", int),
        ("state", HardState),
        ("base", Base | None),
        ("is_whole", bool),
        ("entries", list[Entry]),
    ]
    record = msgspec.msgpack.decode(payload[16:], type=msgspec.defstruct("Record", fields, array_like=True))
    assert msgspec.structs.astuple(record)[:2] == (1, HardState(1))
    paths(folder)[0].write_bytes(frame(payload[:16] + msgspec.msgpack.encode(record)))
    assert reopened(folder).state == HardState(1)


@pytest.mark.parametrize("place", [b"commit 3 of", b"commit 6 of"], ids=["in its middle", "at its end"])
def test_damage_is_noticed_until_all_is_there_again(folder: Path, place: bytes) -> None:
    files = LogFiles(folder, OWN, DISK)
    for index in range(2, 7):
        add(files, index, index)
    files.close()
    path = paths(folder)[0]
    path.write_bytes(path.read_bytes().replace(place, b"commit ? of"))
    last = int(place.split()[1]) - 1
    for _ in range(2):
        files = reopened(folder)
        assert here(files) == entries(2, last)
        assert files.state == HardState(2, OWN, is_damaged=True)
    files = LogFiles(folder, OWN, DISK)
    files.take(Write(HardState(2, OWN), files.entries.base_at(last), False, entries(last + 1, 9), ()))
    files.close()
    files = reopened(folder)
    assert here(files) == entries(2, 9)
    assert not files.state.is_damaged


def test_files_that_are_not_needed_go(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", 2000)
    files = LogFiles(folder, OWN, DISK)
    for index in range(2, 100):
        add(files, index, index)
    count = len(paths(folder))
    files.forget(50)
    assert 1 < len(paths(folder)) < count
    files.close()
    files = reopened(folder)
    assert files.entries.base.index <= 50
    assert files.entries.base.number == files.entries.base.index - 1
    assert here(files) == entries(files.entries.base.index + 1, 99)
    assert [member.peer for member in files.entries.members] == PEERS[::-1]


def test_a_file_that_is_missing_is_damage(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", 2000)
    files = LogFiles(folder, OWN, DISK)
    for index in range(2, 100):
        add(files, index, index)
    files.close()
    paths(folder)[1].unlink()
    files = reopened(folder)
    assert files.state.is_damaged
    assert here(files) == entries(2, files.entries.last)


def test_entries_that_are_replaced_may_be_in_an_earlier_file(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", 2000)
    files = LogFiles(folder, OWN, DISK)
    for index in range(2, 60):
        add(files, index, index)
    add(files, 10, 12, term=3)
    files.close()
    assert here(reopened(folder)) == [*entries(2, 9), *entries(10, 12, term=3)]
    files = LogFiles(folder, OWN, DISK)
    files.forget(11)
    files.close()
    files = reopened(folder)
    assert files.entries.last == 12
    assert here(files)[-1] == entries(12, 12, term=3)[0]


def test_a_log_begins_anew_behind_a_snapshot(folder: Path) -> None:
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 5)
    base = Base(40, 7, 39, files.entries.members)
    files.take(Write(HardState(7), base, True, entries(41, 42, term=7), ()))
    files.close()
    files = reopened(folder)
    assert files.entries.base == base
    assert here(files) == entries(41, 42, term=7)


@pytest.mark.parametrize("file_bytes", [1, 1 << 20], ids=["alone in its file", "before others"])
def test_without_its_first_record_a_log_is_empty_and_keeps_its_vote(
    folder: Path, monkeypatch: pytest.MonkeyPatch, file_bytes: int
) -> None:
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", file_bytes)
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 3)
    add(files, 4, 4, term=3)
    files.close()
    flip(first := paths(folder)[0], 30, 0xFF)
    for _ in range(2):
        files = reopened(folder)
        assert (files.entries.base, here(files)) == (Base(), [])
        assert files.state == HardState(3, OWN, is_damaged=True)
    assert first.with_suffix(".damaged").exists()


def test_a_log_without_any_record_is_refused_and_stays(folder: Path) -> None:
    """Nothing tells for whom it has voted."""
    flip(path := paths(folder)[0], 30, 0xFF)
    with pytest.raises(InputOutput):
        reopened(folder)
    assert paths(folder) == [path]


def test_a_file_that_was_begun_as_the_power_went_is_no_damage(folder: Path) -> None:
    (folder / f"{2:020d}.log").write_bytes(bytes(100))
    assert not reopened(folder).state.is_damaged
    assert len(paths(folder)) == 1


def test_a_file_without_a_record_is_damage_where_another_was_begun_behind_it(folder: Path) -> None:
    for number in (2, 3):
        (folder / f"{number:020d}.log").write_bytes(bytes(100))
    assert reopened(folder).state.is_damaged


def test_a_bit_in_each_of_several_records_is_set_right(folder: Path) -> None:
    files = LogFiles(folder, OWN, DISK)
    for index in (2, 3, 4):
        add(files, index, index)
    files.close()
    [path] = paths(folder)
    for text in (b"commit 2 of", b"commit 4 of"):
        flip(path, path.read_bytes().index(text), 1)
    files = reopened(folder)
    assert (here(files), files.state.is_damaged) == (entries(2, 4), False)


def test_a_log_without_its_first_and_its_last_record_is_refused(folder: Path) -> None:
    """It would come back with an earlier vote."""
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 2)
    add(files, 3, 3, term=3)
    files.close()
    [path] = paths(folder)
    for at in (30, path.read_bytes().index(b"commit 3 of")):
        flip(path, at, 0xFF)
    with pytest.raises(InputOutput):
        reopened(folder)


def test_a_last_file_that_was_durable_is_kept_as_damaged(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", 1)
    files = LogFiles(folder, OWN, DISK)
    add(files, 2, 2)
    files.close()
    flip(last := paths(folder)[-1], 30, 0xFF)
    assert reopened(folder).state.is_damaged
    assert last.with_suffix(".damaged").exists()


def test_files_of_other_names_are_left_alone(folder: Path) -> None:
    strangers = [folder / f"._{paths(folder)[0].name}", folder / "notes.log"]
    for path in strangers:
        path.write_bytes(b"no log")
    assert not reopened(folder).state.is_damaged
    assert all(path.exists() for path in strangers)
