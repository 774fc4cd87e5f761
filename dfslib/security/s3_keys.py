"""The format of S3 keys. An S3 key is a token: its access key and the token's id derive from each other."""

from __future__ import annotations

import hmac
import re
import string
from base64 import b64encode
from hashlib import sha256
from typing import Final

from dfslib.errors import InvalidArgument

_ID_BYTES: Final = 4
S3_KEY_BYTES: Final = _ID_BYTES + 32
"""The number of random bytes in an S3 key."""
_SECRET_LENGTH: Final = 40
"""As long as the secrets of AWS."""
_ALPHABET: Final = string.ascii_letters + string.digits
"""Without a hyphen, which would make a secret look like an option on a command line."""
_ACCESS_KEY: Final = re.compile(r"DFS([0-9A-F]{8})", re.ASCII)
_IMPORTED_KEY: Final = re.compile(r"[A-Za-z0-9_.@+~-]{3,128}")
"""Without the characters that separate the parts of an Authorization header."""
_IMPORTED_SECRET: Final = re.compile(r"[ -~]{8,128}")


def new_s3_key(random: bytes) -> tuple[str, str]:
    """Format S3_KEY_BYTES cryptographically random bytes as a token id and a secret key."""
    number, base = int.from_bytes(random[_ID_BYTES:]), len(_ALPHABET)
    secret = "".join(_ALPHABET[number // base**place % base] for place in range(_SECRET_LENGTH))
    return random[:_ID_BYTES].hex(), secret


def access_key_of(token_id: str) -> str:
    return "DFS" + token_id.upper()


def token_id_of(access_key: str) -> str | None:
    """Return the id of the token that an access key names, or None if `access_key` is malformed.

    That of a key from another server is a hash, so two keys may have the same. Only one of them can be imported.
    """
    if (found := _ACCESS_KEY.fullmatch(access_key)) is not None:
        return found[1].lower()
    return sha256(access_key.encode()).digest()[:_ID_BYTES].hex() if _IMPORTED_KEY.fullmatch(access_key) else None


def imported_key(access_key: str, secret: str) -> tuple[str, str, str]:
    """Return the token id, access key and secret of an existing key, without spaces. Raises InvalidArgument."""
    access_key, secret = (text.removeprefix("\ufeff").strip() for text in (access_key, secret))
    if (token_id := token_id_of(access_key)) is None:
        raise InvalidArgument("an access key must have 3 to 128 ASCII letters, digits and the characters _ . @ + ~ -")
    if not _IMPORTED_SECRET.fullmatch(secret):
        raise InvalidArgument("a secret key must have 8 to 128 printable ASCII characters, on one line")
    return token_id, access_key, secret


def signing_key(secret: str, day: str, region: str) -> bytes:
    """Derive the key of AWS Signature Version 4 that signs S3 requests for one day (YYYYMMDD) and region."""
    key = f"AWS4{secret}".encode()
    for part in (day, region, "s3", "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def secret_tag(secret: str) -> bytes:
    """Return a value that changes when an access key gets another secret."""
    return hmac.digest(secret.encode(), b"tag", "sha256")[:8]


def signature_v2(secret: str, text: bytes) -> bytes:
    """Return the signature of AWS Signature Version 2, in base 64."""
    return b64encode(hmac.digest(secret.encode(), text, "sha1"))
