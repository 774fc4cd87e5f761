"""The exceptions that msgspec raises for malformed input."""

from __future__ import annotations

from typing import Final

import msgspec

UNDECODABLE: Final = (msgspec.MsgspecError, RecursionError)
"""RecursionError comes from deeply nested lists, even in a field that the struct ignores."""
