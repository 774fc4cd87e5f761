"""Starts and ends users' logins. A login is a token record with `is_login`, which has all the rights of its user."""

from __future__ import annotations

from random import Random
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, Exists
from dfslib.model import Rights
from dfslib.security.tokens import TOKEN_BYTES, Token, new_token, read_token
from dfslib.tree import users
from dfslib.tree.tokens import TokenRecord, delete_token, find_token, put_token, scan_tokens_of
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.users import UserRecord

BROWSER_TTL_S: Final = 7 * 86400
COMMAND_TTL_S: Final = 30 * 86400
LOGINS_MAX: Final = 50
"""The most logins of one user. A further one ends the one that would expire first."""
_WRONG_USER: Final = "this user is disabled or was removed: ask an administrator"


def unused_token(txn: ReadTxn, chance: Random) -> tuple[str, Token]:
    """Return a new token whose id no record has."""
    while True:
        text = new_token(chance.randbytes(TOKEN_BYTES))
        token = read_token(text)
        assert token is not None
        if find_token(txn, token.id) is None:
            return text, token


def enabled_user(txn: ReadTxn, user_id: int) -> UserRecord:
    """Raises AccessDenied if the user is disabled or removed."""
    if (user := users.find_user(txn, user_id)) is None or user.is_disabled:
        raise AccessDenied(_WRONG_USER)
    return user


def start_login(txn: Txn, user: UserRecord, token: Token, name: str, ttl_s: int, now_s: int) -> TokenRecord:
    """Store a login, and delete the user's expired and surplus ones. Raises Exists if the token's id is in use."""
    if find_token(txn, token.id) is not None:
        raise Exists("this login was approved already")
    ends = sorted((one.expires_s, one.id) for one in scan_tokens_of(txn, user.id) if one.is_login and one.expires_s)
    for index, (expires_s, token_id) in enumerate(ends):
        if expires_s <= now_s or len(ends) - index >= LOGINS_MAX:
            delete_token(txn, token_id)
    login = TokenRecord(
        token.id, token.digest, Rights.ADMIN, (), now_s, now_s + ttl_s, name, account=user.id, is_login=True
    )
    put_token(txn, login)
    return login


def end_logins(txn: Txn, user_id: int, but: str = "") -> None:
    """End a user's logins, except the one with the id `but`. Tokens, S3 keys and share links stay."""
    for login in [one for one in scan_tokens_of(txn, user_id) if one.is_login and one.id != but]:
        delete_token(txn, login.id)


def password_login(txn: ReadTxn, user: UserRecord) -> TokenRecord | None:
    """Return the login that stands for a user's password on WebDAV, or None if there is none yet."""
    login = find_token(txn, user.password_token) if user.password_token else None
    return login if login is not None and login.account == user.id and login.is_password else None


def start_password_login(txn: Txn, user: UserRecord, chance: Random, now_s: int) -> None:
    """Create the user's `password_login` unless it exists.

    It has no digest, so only the password leads to it. It gives WebDAV's locks an owner that is the same at every
    gateway and namenode, and running requests fail when a new password deletes it.
    """
    if password_login(txn, user) is None:
        _, token = unused_token(txn, chance)
        login = TokenRecord(token.id, b"", Rights.ADMIN, (), now_s, name="WebDAV", account=user.id, is_login=True)
        put_token(txn, login)
        users.put_user(txn, replace(user, password_token=token.id))
