"""Frames: what was written comes back, up to where the file is torn, damaged or says too much."""

from __future__ import annotations

import io
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dfslib.wire.frames import frame, one_bit_away, read_frames

PAYLOADS = st.lists(st.binary(min_size=1, max_size=40), min_size=1, max_size=5)


@given(PAYLOADS, st.data())
def test_a_file_that_broke_off_gives_all_that_is_whole(payloads: list[bytes], data: st.DataObject) -> None:
    ends = [sum(len(frame(one)) for one in payloads[:count]) for count in range(len(payloads) + 1)]
    size = data.draw(st.integers(0, ends[-1]))
    whole = sum(end <= size for end in ends) - 1
    written = b"".join(map(frame, payloads))[:size]
    assert list(read_frames(io.BytesIO(written), 40)) == payloads[:whole]


@given(PAYLOADS, st.data())
def test_nothing_is_read_from_the_first_damage_on(payloads: list[bytes], data: st.DataObject) -> None:
    written = bytearray(b"".join(map(frame, payloads)))
    at = data.draw(st.integers(0, len(written) - 1))
    written[at] ^= 1 << data.draw(st.integers(0, 7))
    whole = sum(sum(len(frame(one)) for one in payloads[: count + 1]) <= at for count in range(len(payloads)))
    assert list(read_frames(io.BytesIO(written), 40)) == payloads[:whole]


def test_the_file_stands_behind_what_it_gave() -> None:
    file = io.BytesIO(frame(b"one") + frame(b"two"))
    assert [(payload, file.tell()) for payload in read_frames(file, 3)] == [(b"one", 11), (b"two", 22)]


def test_more_than_the_bound_is_not_read() -> None:
    assert list(read_frames(io.BytesIO(frame(b"one") + frame(b"four")), 3)) == [b"one"]


def test_zeros_are_no_frame() -> None:
    assert list(read_frames(io.BytesIO(frame(b"one") + bytes(16) + frame(b"two")), 3)) == [b"one"]


@pytest.mark.parametrize("length", [1, 511, 512, 513, 1500])
def test_a_payload_is_found_whichever_bit_of_its_frame_has_flipped(length: int) -> None:
    payload = Random(length).randbytes(length)
    bits = 8 * (8 + length)
    for bit in {*range(72), *range(72, bits, 61), *range(bits - 8, bits), *range(bits - 4097, 0, -4096)}:
        written = bytearray(frame(payload))
        written[bit // 8] ^= 1 << bit % 8
        assert list(one_bit_away(b"before" + written + bytes(9), 6)) == [payload]


@pytest.mark.parametrize("content", [b"", b"\3", bytes(100), frame(b"one"), frame(b"one")[:-1]])
def test_nothing_is_a_bit_away_from_what_is_whole_or_missing(content: bytes) -> None:
    assert not list(one_bit_away(content, 0))
