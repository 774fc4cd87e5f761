"""The formats with which a user approves `dfs login` in a browser, which may be on another machine.

The command chooses a token, and prints a URL with the token's id and digest. A user who is logged in to the page makes
that a login. The namenode keeps no state until then, so a failover loses nothing, and strangers can fill no table.
"""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Final

from dfslib.security.tokens import Token

_REQUEST: Final = re.compile(r"([0-9a-f]{8})([0-9a-f]{64})", re.ASCII)


def approval_request(token: Token) -> str:
    return token.id + token.digest.hex()


def read_approval_request(text: str) -> Token | None:
    """Parse a request, or return None if `text` is malformed."""
    found = _REQUEST.fullmatch(text)
    return None if found is None else Token(found[1], bytes.fromhex(found[2]))


def approval_code(token: Token) -> str:
    """Return the six digits that the user types. They are no secret: they keep a click on a link from being enough."""
    return f"{int.from_bytes(sha256(approval_request(token).encode()).digest()[:8]) % 10**6:06d}"
