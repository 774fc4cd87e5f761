"""One-time links with which a user chooses a password, or connects an OIDC identity.

The secret has the format of a token, with the user's id as its id. It is in the URL's fragment, which browsers do not
send, so it reaches no proxy's log, and a mail scanner that opens the link does not use it up.
"""

from __future__ import annotations

import hmac
from random import Random
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied
from dfslib.namenode.access.logins.records import end_logins
from dfslib.security.tokens import TOKEN_BYTES, new_token, read_token
from dfslib.tree import users
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.users import UserRecord

LINK_TTL_S: Final = 7 * 86400
_ID_BYTES: Final = 4


def issue_password_link(txn: Txn, user_id: int, chance: Random, now_ns: int) -> str:
    """Return a new link for a user, relative to the web page. The user's password, logins and older link end."""
    user = users.find_user(txn, user_id)
    assert user is not None
    secret = new_token(user.id.to_bytes(_ID_BYTES) + chance.randbytes(TOKEN_BYTES - _ID_BYTES))
    key = read_token(secret)
    assert key is not None
    expires_s = now_ns // 10**9 + LINK_TTL_S
    users.put_user(txn, replace(user, password_hash="", link_digest=key.digest, link_expires_s=expires_s))
    end_logins(txn, user.id)
    return f"#password={secret}"


def user_of_link(txn: ReadTxn, secret: str, now_ns: int) -> UserRecord:
    """Return the user whom a link's secret is for. Raises AccessDenied."""
    key = read_token(secret)
    user = None if key is None else users.find_user(txn, int(key.id, 16))
    is_right = key is not None and user is not None and hmac.compare_digest(user.link_digest, key.digest)
    if user is None or not is_right or user.is_disabled or now_ns >= user.link_expires_s * 10**9:
        raise AccessDenied(
            "this link is incomplete, has expired or was used already: ask an administrator for a new one"
        )
    return user
