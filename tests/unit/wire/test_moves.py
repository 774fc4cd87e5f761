"""The moves in a block's footer, against a model that follows each byte."""

from __future__ import annotations

from random import Random

from dfslib.model import Origin
from dfslib.wire.moves import Move, disjoint, find_moves, inherited, with_moves
from dfslib.wire.origins import encode_origins, parse_origins


def compact(chance, block, size):
    """Return random moves out of a block, in a random order, and the size of the new block."""
    moves, at = [], 0
    for _ in range(6):
        start = chance.randrange(size)
        moves.append(Move(block, start, end := chance.randint(start + 1, size), at))
        at += end - start
    return moves, at


def bytes_of(moves):
    return {move.to + at: (move.source, move.start + at) for move in moves for at in range(move.size)}


def test_inherited_moves_name_the_original_bytes():
    for seed in range(100):
        first, size = compact(chance := Random(seed), 1, 40)
        second, _ = compact(chance, 2, size)
        direct, original = disjoint(second)[2], bytes_of(first)
        assert bytes_of(direct).items() <= bytes_of(second).items()
        assert sorted(bytes_of(direct).values()) == sorted(set(bytes_of(second).values()))
        assert bytes_of(inherited(direct, first)) == {at: original[was] for at, (_, was) in bytes_of(direct).items()}


def test_moves_that_do_not_fit_into_the_footer_are_dropped():
    origins = [Origin(b"", (1 << 39) + number, 1 << 50, 1 << 20, 1 << 24) for number in range(1000)]
    moves = [Move((1 << 60) + number, 1 << 20, 1 << 21, 1 << 24) for number in range(5000)]
    found = find_moves(7, parse_origins(encode_origins(with_moves(origins, moves))))
    assert 500 < len(found) < len(moves)
    assert found == moves[: len(found)]


def test_malformed_moves_count_as_absent():
    assert find_moves(7, [Origin(b"\0moves\x91\x94\x01\xff\x05\x00", 0, 0, 0)]) == []
