"""Receipts for open files: for one file, who has the same bounds, and a while."""

from __future__ import annotations

from dfslib.model import InodeId
from dfslib.namenode.access.reclaim_tokens import LASTS_S, ReclaimTokens
from dfslib.namenode.operations.principal import ANYBODY, Principal
from dfslib.namenode.operations.scope import Scope
from dfslib.security.keys import root_of

FILE, OTHER = InodeId(7), InodeId(8)
MINE = Principal("token", scope=Scope.at((b"mine",)))


def test_a_receipt_is_for_one_file_one_principal_and_a_week() -> None:
    receipts = ReclaimTokens(root_of(b"secret"))
    given = receipts.receipt(FILE, MINE, 1000.5)
    assert receipts.is_valid_open_token(given, FILE, MINE, 999 + LASTS_S)
    assert not receipts.is_valid_open_token(given, FILE, MINE, 1000 + LASTS_S)
    assert not receipts.is_valid_open_token(given, OTHER, MINE, 1000)
    assert not receipts.is_valid_open_token(given, FILE, ANYBODY, 1000)
    assert not ReclaimTokens(root_of(b"another")).is_valid_open_token(given, FILE, MINE, 1000)
    end, _, signature = given.partition(".")
    for text in ("", ".", "x", f"{end}0.{signature}", f"-{given}", f" {given}", f"{end}.", signature, "\u0661." * 9):
        assert not receipts.is_valid_open_token(text, FILE, MINE, 1000), text
