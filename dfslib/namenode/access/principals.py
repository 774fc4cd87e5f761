"""Derives a client's rights from the records of its token, S3 key or share link, and from its user's.

Nothing else decides what a user may do. No record copies a user's rights, so a change applies to the next request.
"""

from __future__ import annotations

from msgspec.structs import replace

from dfslib.model import Rights, UserRole
from dfslib.namenode.operations.principal import ANYBODY, Principal
from dfslib.namenode.operations.scope import Directory, Scope
from dfslib.tree.buckets import closed_to
from dfslib.tree.shares import ShareRecord
from dfslib.tree.tokens import TokenRecord, find_token
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.users import find_access


def of_token(txn: ReadTxn, token: TokenRecord) -> Principal | None:
    """Return the current rights of a token or S3 key, or None if its user is disabled or removed.

    The caller checks its secret and its expiry.
    """
    if not token.account:
        return Principal(token.id, token.rights, Scope.at(token.path), token.user)
    return of_account(txn, token.account, token.id, token.rights, token.path, is_s3=bool(token.s3_secret))


def of_account(
    txn: ReadTxn,
    account: int,
    token: str = "",
    rights: Rights = Rights.ADMIN,
    path: Directory = (),
    *,
    is_s3: bool = False,
) -> Principal | None:
    """Return a user's current rights, narrowed to `rights` and `path`, or None if the user is disabled or removed.

    An admin acts as root. A member acts with the user's own ids, in the home directory and the granted ones. Unless
    it `is_s3`, the buckets whose policy it could evade are closed to it.
    """
    if (access := find_access(txn, account)) is None:
        return None
    record = access.user
    if record.role is UserRole.ADMIN:
        scope, user = Scope.at(path), None
    else:
        scope, user = Scope.of(access.directories).narrowed(path), record.posix
        if not is_s3 and (closed := closed_to(txn, account)):
            user = replace(user, closed=closed)
    if rights is Rights.ADMIN and (user is not None or scope.is_limited):
        rights = Rights.WRITE
    return Principal(token, rights, scope, user, account=account, account_name=record.name)


def maker_of(txn: ReadTxn, share: ShareRecord) -> Principal | None:
    """Return the current rights of a link's maker, or None if they no longer include what the link shares."""
    if share.token:
        token = find_token(txn, share.token)
        maker = None if token is None else of_token(txn, token)
    else:
        maker = of_account(txn, share.account) if share.account else ANYBODY
    return maker if maker is not None and maker.scope.contains(share.path) else None
