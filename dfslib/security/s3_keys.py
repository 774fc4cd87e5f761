"""The format of S3 keys. An S3 key is a token: its access key is derived from the token's id."""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from typing import Final

_ID_BYTES: Final = 4
S3_KEY_BYTES: Final = _ID_BYTES + 30
"""The number of random bytes in an S3 key. 30 bytes make a secret of 40 characters, as long as those of AWS."""
_ACCESS_KEY: Final = re.compile(r"DFS([0-9A-F]{8})", re.ASCII)


def new_s3_key(random: bytes) -> tuple[str, str]:
    """Format S3_KEY_BYTES cryptographically random bytes as a token id and a secret key."""
    return random[:_ID_BYTES].hex(), urlsafe_b64encode(random[_ID_BYTES:]).decode()


def access_key_of(token_id: str) -> str:
    return "DFS" + token_id.upper()


def token_id_of(access_key: str) -> str | None:
    """Return the id of the token that an access key names, or None if `access_key` is malformed."""
    found = _ACCESS_KEY.fullmatch(access_key)
    return None if found is None else found[1].lower()
