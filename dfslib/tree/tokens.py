"""Stored client tokens. The store holds only a digest of a bearer token, but the secret of an S3 key."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from dfslib.model import Rights, User, UserRole
from dfslib.security.s3_keys import access_key_of, token_id_of
from dfslib.tree import keys
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.users import find_user

_REQUIRED: Final = keys.TOKENS
"""The key that marks tokens as required. It outlives the last token, so that the cluster does not become open."""
_HAD_ADMIN: Final = b"admin"
"""The value of that key once an admin token has been created."""


class TokenRecord(msgspec.Struct, frozen=True, array_like=True):
    """A client token.

    `path` holds the components of the directory it is scoped to. `user` is the identity it acts as, or None for root.
    Times are seconds since the epoch; if `expires_s` is None, it never expires.

    An S3 key has an `s3_secret`, to verify signatures with. Its digest is empty, so no bearer token matches it.
    `agent` is the node id of the volume agent that the token was issued to.

    `account` is the id of the user that it belongs to, or 0. It then has that user's current rights, which `rights` and
    `path` only narrow, and `user` is ignored. With `is_login`, share links that are made with it outlive it.
    """

    id: str
    digest: bytes
    rights: Rights
    path: tuple[bytes, ...]
    created_s: int
    expires_s: int | None = None
    name: str = ""
    user: User | None = None
    s3_secret: str = ""
    agent: str = ""
    account: int = 0
    is_login: bool = False
    imported_key: str = ""
    """The access key of an S3 key that was imported."""

    def __repr__(self) -> str:
        return f"<token {self.id}>"  # keeps the secret out of logs and tracebacks

    @property
    def access_key(self) -> str | None:
        return (self.imported_key or access_key_of(self.id)) if self.s3_secret else None

    @property
    def is_password(self) -> bool:
        """Whether it stands for its user's password on WebDAV. It has no secret of its own, and is not listed."""
        return self.is_login and not self.digest


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(TokenRecord).decode


def are_required(txn: ReadTxn) -> bool:
    """Return whether clients need a token, which is so once a user, or any token but an S3 key, has been created."""
    return txn.get(_REQUIRED) is not None


def require_tokens(txn: Txn) -> None:
    """Make clients need a token from now on, as the first token does."""
    if not are_required(txn):
        txn.put(_REQUIRED, b"")


def had_admin(txn: ReadTxn) -> bool:
    """Return whether an admin token was ever created."""
    return txn.get(_REQUIRED) == _HAD_ADMIN


def find_token(txn: ReadTxn, token_id: str) -> TokenRecord | None:
    data = txn.get(keys.token(token_id))
    return None if data is None else _decode(data)


def find_s3_key(txn: ReadTxn, access_key: str) -> TokenRecord | None:
    token = None if (token_id := token_id_of(access_key)) is None else find_token(txn, token_id)
    return token if token is not None and token.access_key == access_key else None


def scan_tokens(txn: ReadTxn) -> Iterator[TokenRecord]:
    for key, data in txn.scan(keys.TOKENS, prefix_end(keys.TOKENS)):
        if key != _REQUIRED:
            yield _decode(data)


def scan_tokens_of(txn: ReadTxn, user_id: int) -> Iterator[TokenRecord]:
    """Yield a user's tokens, S3 keys and logins, without reading anybody else's."""
    prefix = keys.user_token(user_id)
    for key, _ in txn.scan(prefix, prefix_end(prefix)):
        token = find_token(txn, key[len(prefix) :].decode())
        assert token is not None
        yield token


def put_token(txn: Txn, token: TokenRecord) -> None:
    if not token.s3_secret:
        txn.put(_REQUIRED, _HAD_ADMIN if _is_admin(txn, token) or had_admin(txn) else b"")
    txn.put(keys.token(token.id), _encode(token))
    if token.account:
        txn.put(keys.user_token(token.account, token.id), b"")


def _is_admin(txn: ReadTxn, token: TokenRecord) -> bool:
    user = find_user(txn, token.account) if token.account else None
    return token.rights is Rights.ADMIN and (user is None or user.role is UserRole.ADMIN)


def delete_token(txn: Txn, token_id: str) -> None:
    if (token := find_token(txn, token_id)) is not None and token.account:
        txn.delete(keys.user_token(token.account, token_id))
    txn.delete(keys.token(token_id))


def delete_tokens_of(txn: Txn, agent: str) -> None:
    """Delete the tokens that were issued to a volume agent."""
    for token in [token for token in scan_tokens(txn) if token.agent == agent]:
        delete_token(txn, token.id)
