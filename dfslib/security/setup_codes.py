"""The format of setup codes: 16 characters of Crockford's base 32, such as `7GQ4-ZK2M-0XWD-R9TB`."""

from __future__ import annotations

import re
from base64 import b32encode
from typing import Final

CODE_BYTES: Final = 10
_ALPHABET: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
_FROM_BASE32: Final = str.maketrans("ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", _ALPHABET)
_AS_TYPED: Final = str.maketrans("OIL", "011")
_SEPARATORS: Final = re.compile(r"[\s\ufeff\u2010-\u2015-]")
_CODE: Final = re.compile(f"[{_ALPHABET}]{{16}}")


def new_setup_code(random: bytes) -> str:
    """Format CODE_BYTES random bytes as a setup code."""
    return _grouped(b32encode(random).decode().translate(_FROM_BASE32))


def read_setup_code(text: str) -> str | None:
    """Return a code in its printed form, whatever its case, spaces and dashes; None if the text is not a code."""
    bare = _SEPARATORS.sub("", text).upper().translate(_AS_TYPED)
    return _grouped(bare) if _CODE.fullmatch(bare) else None


def _grouped(bare: str) -> str:
    return "-".join(bare[start : start + 4] for start in range(0, len(bare), 4))
