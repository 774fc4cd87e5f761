"""Format 9: an index from each inode to its names, which snapshots need to turn changed inodes into paths."""

from __future__ import annotations

from typing import Final

import msgspec

from dfslib.migrations.step import Keys, Step


def _migrate(txn: Keys) -> None:
    for key, value in txn.scan(b"d", b"e"):
        txn.put(b"m" + msgspec.msgpack.decode(value)[0].to_bytes(8, "big") + key[1:], b"")


# The index is about as large as the directory entries, which are less than half of a store.
STEP: Final = Step(9, 1.0, _migrate)
