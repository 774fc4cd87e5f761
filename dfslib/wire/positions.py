"""A position identifies a metadata commit with one string, for headers, messages and file names.

    EPOCH-NUMBER-RUN-CHAIN      6 and 20 decimal digits, 16 and 32 hexadecimal digits

Within an epoch, positions sort in commit order. The namenode's tree/transactions/history.py interprets the parts.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from dfslib.errors import InvalidArgument

_FORM: Final = re.compile(r"(\d{6})-(\d{20})-([0-9a-f]{16})-([0-9a-f]{32})", re.ASCII)


class Position(NamedTuple):
    """Identifies one metadata commit: its epoch, commit number, timeline id (`run`), and the hash of its history."""

    epoch: int
    number: int
    run: bytes
    chain: bytes

    def __str__(self) -> str:
        return f"{self.epoch:06}-{self.number:020}-{self.run.hex()}-{self.chain.hex()}"


def parse_position(text: str) -> Position:
    """Parse a position. Raises InvalidArgument."""
    match = _FORM.fullmatch(text)
    if match is None:
        raise InvalidArgument(f"{text[:100]!r} is not a valid metadata position")
    return Position(int(match[1]), int(match[2]), bytes.fromhex(match[3]), bytes.fromhex(match[4]))
