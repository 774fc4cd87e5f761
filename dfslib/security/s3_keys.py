"""The format of S3 keys. An S3 key is a token: its access key is derived from the token's id."""

from __future__ import annotations

import hmac
import re
import string
from base64 import b64encode
from typing import Final

_ID_BYTES: Final = 4
S3_KEY_BYTES: Final = _ID_BYTES + 32
"""The number of random bytes in an S3 key."""
_SECRET_LENGTH: Final = 40
"""As long as the secrets of AWS."""
_ALPHABET: Final = string.ascii_letters + string.digits
"""Without a hyphen, which would make a secret look like an option on a command line."""
_ACCESS_KEY: Final = re.compile(r"DFS([0-9A-F]{8})", re.ASCII)


def new_s3_key(random: bytes) -> tuple[str, str]:
    """Format S3_KEY_BYTES cryptographically random bytes as a token id and a secret key."""
    number, base = int.from_bytes(random[_ID_BYTES:]), len(_ALPHABET)
    secret = "".join(_ALPHABET[number // base**place % base] for place in range(_SECRET_LENGTH))
    return random[:_ID_BYTES].hex(), secret


def access_key_of(token_id: str) -> str:
    return "DFS" + token_id.upper()


def token_id_of(access_key: str) -> str | None:
    """Return the id of the token that an access key names, or None if `access_key` is malformed."""
    found = _ACCESS_KEY.fullmatch(access_key)
    return None if found is None else found[1].lower()


def signing_key(secret: str, day: str, region: str) -> bytes:
    """Derive the key of AWS Signature Version 4 that signs S3 requests for one day (YYYYMMDD) and region."""
    key = f"AWS4{secret}".encode()
    for part in (day, region, "s3", "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def signature_v2(secret: str, text: bytes) -> bytes:
    """Return the signature of AWS Signature Version 2, in base 64."""
    return b64encode(hmac.digest(secret.encode(), text, "sha1"))
