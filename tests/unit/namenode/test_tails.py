"""Which pieces at the end of a file are made one."""

from __future__ import annotations

import pytest

from dfslib.namenode.blocks.tails import _SMALL_BYTES, _worth_moving


@pytest.mark.parametrize("line_bytes", [1, 100, 10_000])
@pytest.mark.parametrize("in_a_round", [1, 60])
def test_a_log_keeps_few_short_extents_and_its_bytes_move_a_few_times(line_bytes: int, in_a_round: int) -> None:
    short: list[int] = []
    """The last one first."""
    written = moved = 0
    for _ in range(20_000 // in_a_round):
        short[:0] = [line_bytes] * in_a_round
        written += line_bytes * in_a_round
        if count := _worth_moving(short):
            merged = sum(short[:count])
            moved += merged
            short = [merged, *short[count:]] if merged < _SMALL_BYTES else []
        assert len(short) < 40
    assert moved <= 6 * written
