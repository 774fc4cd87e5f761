"""Whose copy may go, by what those who are said to have the block have proved."""

from __future__ import annotations

import pytest

from dfslib.model import NodeId
from dfslib.namenode.blocks.repair.surplus import judge

A, B, C, D = map(NodeId, "abcd")


@pytest.mark.parametrize(
    ("proofs", "planned", "wanted", "dropped", "doubted"),
    [
        ({A: "x", B: "x", C: "x"}, [C], 2, [C], []),
        ({A: "x", B: "x", C: "x"}, [B, C], 1, [B, C], []),
        ({A: "x", B: "x", C: ""}, [B], 2, [], [C]),  # two are left that have it
        ({A: "x", B: "x", C: "x", D: ""}, [A, B], 2, [A], [D]),  # D was to keep it
        ({A: "x", B: "x", C: ""}, [C], 2, [], [C]),  # C may have the only good one
        ({A: "x", B: "x", C: "y"}, [A], 2, [], [A, B, C]),  # most may lie
        ({A: "y", B: "y", C: "y", D: "x"}, [D], 2, [], [A, B, C, D]),
        ({A: "", B: ""}, [A], 1, [], [A, B]),
        ({A: "x"}, [A], 0, [], []),
    ],
)
def test_a_copy_goes_only_where_enough_others_prove_the_same(
    proofs: dict[NodeId, str], planned: list[NodeId], wanted: int, dropped: list[NodeId], doubted: list[NodeId]
) -> None:
    verdict = judge(proofs, planned, wanted)
    assert (list(verdict.dropped), list(verdict.doubted)) == (dropped, doubted)
