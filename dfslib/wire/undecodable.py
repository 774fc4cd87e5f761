"""What msgspec raises for bytes that are not what was asked for."""

from __future__ import annotations

from typing import Final

import msgspec

UNDECODABLE: Final = (msgspec.MsgspecError, RecursionError)
"""The latter for lists in lists in lists, also in a field that the struct does not have."""
