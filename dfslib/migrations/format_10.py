"""Format 10: S3 keys and erasure coding."""

from __future__ import annotations

from typing import Final

from dfslib.migrations.step import Keys, Step


def _migrate(txn: Keys) -> None:
    """Convert nothing: this format only adds keys."""


STEP: Final = Step(10, 0.0, _migrate)
