"""Tokens: what clients show, once there are any. The namenode keeps a digest of each, which opens nothing.

A token is `dfs_`, its id, `_`, and a secret. Who has the cluster's root key needs none: he makes a pass from it.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from contextlib import suppress
from hashlib import sha256
from typing import Final, NamedTuple

from dfslib.errors import AccessDenied
from dfslib.security import passes
from dfslib.security.keys import Root

_ID_BYTES: Final = 4
TOKEN_BYTES: Final = _ID_BYTES + 32
"""Of chance in one."""
_TOKEN: Final = re.compile(r"dfs_([0-9a-f]{8})_[A-Za-z0-9_-]{43}", re.ASCII)
_OF_ROOT: Final = "root_"


class Token(NamedTuple):
    """`digest`: of all of the text."""

    id: str
    digest: bytes


def new_token(random: bytes) -> str:
    """`random`: TOKEN_BYTES that nobody can guess."""
    secret = urlsafe_b64encode(random[_ID_BYTES:]).decode().rstrip("=")
    return f"dfs_{random[:_ID_BYTES].hex()}_{secret}"


def read_token(text: str) -> Token | None:
    """None where this is none."""
    found = _TOKEN.fullmatch(text)
    return None if found is None else Token(found[1], sha256(text.encode()).digest())


def is_token(text: str) -> bool:
    """Whether it is meant as one."""
    return read_token(text) is not None or claims_operator(text)


def operator_token(root: Root, now_s: float) -> str:
    """For who has the root key, to be shown like a token. It expires as passes do."""
    return _OF_ROOT + passes.make_pass(root.first.of_operators(), passes.EVERYTHING, now_s)


def claims_operator(text: str) -> bool:
    """Whether `text` was made from a root key, valid or not."""
    return text.startswith(_OF_ROOT)


def is_of_operator(root: Root, text: str, now_s: float) -> bool:
    if not claims_operator(text):
        return False
    for key in root.keys:
        with suppress(AccessDenied):
            passes.require_pass(key.of_operators(), passes.EVERYTHING, text.removeprefix(_OF_ROOT), now_s)
            return True
    return False
