"""Which pieces at the end of a file are made one."""

from __future__ import annotations

import pytest

from dfslib.model import SHORT_EXTENT_BYTES
from dfslib.namenode.blocks.tails import _PIECES_MIN, _worth_moving


def merge(short: list[int]) -> tuple[list[int], int]:
    """The lengths of the short extents that a pass leaves, and how many bytes it moves."""
    chosen = _worth_moving(short, _PIECES_MIN)
    merged = sum(short[chosen])
    short[chosen] = [merged] if 0 < merged < SHORT_EXTENT_BYTES else []
    return short, merged


@pytest.mark.parametrize("line_bytes", [1, 100, 10_000])
@pytest.mark.parametrize("in_a_round", [1, 60])
def test_a_log_keeps_few_short_extents_and_its_bytes_move_a_few_times(line_bytes: int, in_a_round: int) -> None:
    short: list[int] = []
    """The last one first."""
    written = moved = 0
    for _ in range(20_000 // in_a_round):
        short[:0] = [line_bytes] * in_a_round
        written += line_bytes * in_a_round
        short, merged = merge(short)
        moved += merged
        assert len(short) < 40
    assert moved <= 6 * written


def test_a_backlog_is_worked_off() -> None:
    short = [10] * 20_000
    for _ in range(25):
        short, _ = merge(short)
    assert len(short) < 40
