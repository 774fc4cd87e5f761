"""Format 11: volumes, and one record for the configuration of a bucket.

Older releases kept the definitions of volumes in a file, whose blocks a migration cannot read. The volume plugin
imports them.
"""

from __future__ import annotations

from typing import Final

import msgspec

from dfslib.migrations.step import Keys, Step

_CORS_FIELDS: Final = ("origins", "methods", "headers", "exposed", "max_age_s", "id")


def _migrate(txn: Keys) -> None:
    """Move the CORS rules of each bucket, which were a nested encoding, into its configuration."""
    for key, value in list(txn.scan(b"Bc", b"Bd")):
        is_public, cors, *opened = msgspec.msgpack.decode(value)
        rules = [dict(zip(_CORS_FIELDS, rule, strict=True)) for rule in msgspec.msgpack.decode(cors)] if cors else None
        txn.put(key, msgspec.msgpack.encode([is_public, opened[0] if opened else 0, {"cors": rules}]))


STEP: Final = Step(11, 0.0, _migrate)
