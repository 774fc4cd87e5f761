"""The format of client tokens: `dfs_<id>_<secret>`. The namenode stores only a digest, which grants no access.

A holder of the cluster's root key needs no stored token, and signs a short-lived operator token instead.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from contextlib import suppress
from hashlib import sha256
from typing import Final, NamedTuple

from dfslib.errors import AccessDenied, NoToken
from dfslib.security import access_tokens
from dfslib.security.keys import Root

_ID_BYTES: Final = 4
TOKEN_BYTES: Final = _ID_BYTES + 32
"""The number of random bytes in a token."""
_TOKEN: Final = re.compile(r"dfs_([0-9a-f]{8})_[A-Za-z0-9_-]{43}", re.ASCII)
_OF_ROOT: Final = "root_"
_OF_GATEWAY: Final = "gateway_"


class Token(NamedTuple):
    """A token's id and the SHA-256 digest of its whole text."""

    id: str
    digest: bytes


def new_token(random: bytes) -> str:
    """Format TOKEN_BYTES cryptographically random bytes as a token."""
    secret = urlsafe_b64encode(random[_ID_BYTES:]).decode().rstrip("=")
    return f"dfs_{random[:_ID_BYTES].hex()}_{secret}"


def read_token(text: str) -> Token | None:
    """Parse a token, or return None if `text` is malformed."""
    found = _TOKEN.fullmatch(text)
    return None if found is None else Token(found[1], sha256(text.encode()).digest())


def is_token(text: str) -> bool:
    """Return whether `text` looks like a client or operator token. Does not check that it is valid."""
    return read_token(text) is not None or claims_operator(text)


def operator_token(root: Root, now_s: float) -> str:
    """Sign a short-lived token with the root key. It grants full access, and expires like an access token."""
    return _OF_ROOT + access_tokens.sign_access_token(root.first.of_operators(), access_tokens.EVERYTHING, now_s)


def claims_operator(text: str) -> bool:
    """Return whether `text` has the prefix of an operator token. Does not verify it."""
    return text.startswith(_OF_ROOT)


def is_of_operator(root: Root, text: str, now_s: float) -> bool:
    if not claims_operator(text):
        return False
    for key in root.keys:
        with suppress(AccessDenied):
            access_tokens.require_access_token(
                key.of_operators(), access_tokens.EVERYTHING, text.removeprefix(_OF_ROOT), now_s
            )
            return True
    return False


def gateway_token(root: Root, node: str, now_s: float) -> str:
    """Sign a short-lived token with which the gateway `node` opens its session. No other route accepts it."""
    return f"{_OF_GATEWAY}{node}_{access_tokens.sign_access_token(root.first.of_gateways(), node.encode(), now_s)}"


def gateway_of(root: Root, text: str, now_s: float) -> str | None:
    """Return the node id in a gateway's token, or None if `text` is another kind of token. Raises NoToken."""
    if not text.startswith(_OF_GATEWAY):
        return None
    node, _, signature = text.removeprefix(_OF_GATEWAY).partition("_")
    for key in root.keys if node.isascii() else ():
        with suppress(AccessDenied):
            access_tokens.require_access_token(key.of_gateways(), node.encode(), signature, now_s)
            return node
    raise NoToken("the gateway's token has expired, or was issued by another namenode")
