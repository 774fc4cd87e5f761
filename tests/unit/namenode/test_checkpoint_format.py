"""Files of metadata: what is written is read, and whatever was cut off or changed is refused."""

from __future__ import annotations

import io

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dfslib.model import BLOCK_SIZE, BlockId, Extent
from dfslib.namenode.store import checkpoint_format
from dfslib.namenode.store.checkpoint_check import check
from dfslib.namenode.store.checkpoint_format import (
    Commit,
    Damaged,
    Encoder,
    FileName,
    Header,
    TooNew,
    name_of,
    parse_name,
    read_commits,
    read_header,
    read_records,
)
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION

KEYS, VALUES = st.binary(min_size=1, max_size=20), st.binary(max_size=40)
RECORDS = st.lists(st.lists(st.tuples(KEYS, VALUES), max_size=5), max_size=5)
COMMITS = st.lists(
    st.lists(st.tuples(st.integers(0, 1 << 60), st.lists(st.tuples(KEYS, st.none() | VALUES), max_size=4)), max_size=4),
    max_size=4,
)
CHECKPOINT = Header("checkpoint", "c", 3, 0, 17, 123)
JOURNAL = Header("journal", "c", 3, 5, 17, 123)


def file_of(header: Header, frames: list[list[tuple[bytes, bytes]]] | list[list[Commit]]) -> bytes:
    encoder = Encoder()
    parts = [encoder.header(header), *(encoder.records(frame) for frame in frames), encoder.end()]
    return b"".join(parts)


@given(RECORDS)
def test_a_checkpoint_is_read_as_it_was_written(frames: list[list[tuple[bytes, bytes]]]) -> None:
    file = io.BytesIO(file_of(CHECKPOINT, frames))
    assert read_header(file) == CHECKPOINT
    assert list(read_records(file)) == frames


@given(COMMITS)
def test_a_journal_is_read_as_it_was_written(frames: list[list[Commit]]) -> None:
    file = io.BytesIO(file_of(JOURNAL, frames))
    assert read_header(file) == JOURNAL
    assert list(read_commits(file)) == frames


WHOLE = file_of(CHECKPOINT, [[(b"key", b"value" * 20), (b"l", b"")], [(b"m", b"1")]])


@pytest.mark.parametrize("length", range(len(WHOLE)))
def test_a_file_that_is_cut_off_is_refused(length: int) -> None:
    with pytest.raises(Damaged):
        check(io.BytesIO(WHOLE[:length]), name_of(CHECKPOINT), "c")


@pytest.mark.parametrize("at", range(len(WHOLE)))
def test_a_file_with_a_changed_byte_is_refused(at: int) -> None:
    changed = bytearray(WHOLE)
    changed[at] ^= 0x41
    with pytest.raises(Damaged):
        check(io.BytesIO(bytes(changed)), name_of(CHECKPOINT), "c")


def test_a_file_under_another_name_or_of_another_cluster_is_refused() -> None:
    check(io.BytesIO(WHOLE), name_of(CHECKPOINT), "c")
    for name, cluster in ((name_of(CHECKPOINT)._replace(last=18), "c"), (name_of(CHECKPOINT), "other")):
        with pytest.raises(Damaged):
            check(io.BytesIO(WHOLE), name, cluster)
    with pytest.raises(Damaged):
        check(io.BytesIO(WHOLE + b"x"), name_of(CHECKPOINT), "c")


def test_a_file_of_a_newer_format_is_told_from_one_that_is_damaged() -> None:
    for format in range(FIRST_FORMAT, FORMAT_VERSION + 1):
        known = file_of(Header("checkpoint", "c", 3, 0, 17, 123, format), [])
        assert check(io.BytesIO(known), name_of(CHECKPOINT), "c").format == format
    later = file_of(Header("checkpoint", "c", 3, 0, 17, 123, FORMAT_VERSION + 1), [])
    with pytest.raises(TooNew) as caught:
        check(io.BytesIO(later), name_of(CHECKPOINT), "c")
    assert caught.value.format == FORMAT_VERSION + 1
    with pytest.raises(Damaged) as wrong:
        check(io.BytesIO(file_of(Header("checkpoint", "c", 3, 0, 17, 123, 0), [])), name_of(CHECKPOINT), "c")
    assert not isinstance(wrong.value, TooNew)


@given(st.integers(0, 999_999), st.integers(0, 10**19), st.integers(0, 10**19))
def test_names_are_read_as_they_are_written_and_sort(epoch: int, a: int, b: int) -> None:
    first, last = sorted((a, b))
    for name in (FileName("checkpoint", epoch, 0, last), FileName("journal", epoch, first, last)):
        assert parse_name(str(name)) == name
    assert (str(FileName("checkpoint", 0, 0, a)) < str(FileName("checkpoint", 0, 0, b))) == (a < b)


@pytest.mark.parametrize(
    "text", ["", "checkpoint", "journal-000001-" + "1" * 20, "checkpoint-000001-" + "1" * 20 + "-" + "2" * 20, "x"]
)
def test_other_names_are_none_of_ours(text: str) -> None:
    assert parse_name(text) is None


def test_a_frame_unpacks_to_no_more_than_any_honest_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else some megabytes, on a datanode, fill the memory of the namenode that looks at them."""
    monkeypatch.setattr(checkpoint_format, "_UNPACKED_MAX", 5000)
    for size in (4000, 6000, 10_000_000):
        file = io.BytesIO(file_of(CHECKPOINT, [[(b"key", b"\0" * size)]]))
        read_header(file)
        if size < 5000:
            assert list(read_records(file)) == [[(b"key", b"\0" * size)]]
        else:
            with pytest.raises(Damaged, match="unpacks to more"):
                list(read_records(file))


def test_a_frame_of_the_release_before_is_honest() -> None:
    """It has 1,000 records, and those may all be chunks of one file that was written here and there."""
    pieces = range(0, BLOCK_SIZE, 4096)
    chunk = [Extent((1 << 40) + at, 4096, BlockId((1 << 63) + at), at) for at in pieces]
    assert 1000 * len(msgspec.msgpack.encode(chunk)) < checkpoint_format._UNPACKED_MAX


@given(st.lists(st.integers(0, 40), max_size=30))
def test_frames_are_full_by_count_or_by_size(sizes: list[int]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(checkpoint_format, "FRAME_RECORDS", 5)
        patch.setattr(checkpoint_format, "FRAME_BYTES", 60)
        frames = list(checkpoint_format.in_frames(sizes, lambda size: size))
    assert [size for frame in frames for size in frame] == sizes
    assert all(frame and len(frame) <= 5 and sum(frame[:-1]) < 60 for frame in frames)
