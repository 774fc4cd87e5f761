"""Format 5: every value in the store has a checksum."""

from __future__ import annotations

from typing import Final

from dfslib.migrations.step import Keys, Step


def _add_checksums(txn: Keys) -> None:
    """Set the flag key that makes the metadata engine rewrite every value with a checksum.

    The rewrite happens in the same commit, on each namenode.
    """
    txn.put(b"#checksums", b"")


# LMDB copies every page that a commit changes, and the longer values split many of them.
STEP: Final = Step(5, 2.0, _add_checksums)
