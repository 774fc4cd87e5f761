"""Format 11: volumes.

Older releases kept the definitions of volumes in a file, whose blocks a migration cannot read. The volume plugin
imports them.
"""

from __future__ import annotations

from typing import Final

from dfslib.migrations.step import Keys, Step


def _migrate(txn: Keys) -> None:
    """Convert nothing: this format only adds keys."""


STEP: Final = Step(11, 0.0, _migrate)
