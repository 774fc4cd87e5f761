"""Checks a new policy against its cluster and its bucket, and binds the names in it to users and keys."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from dfslib.errors import AccessDenied, MalformedPolicy
from dfslib.namenode.access.bucket_policies.conditions import EXISTING_TAG, TIMES
from dfslib.namenode.access.bucket_policies.document import Statement, parse_policy
from dfslib.namenode.operations.principal import Principal
from dfslib.tree.buckets import ALL_MEMBERS, BoundPolicy, Grantor
from dfslib.tree.tokens import find_s3_key
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.users import find_user_by_name
from dfslib.wire.bucket_config import PublicAccessBlock
from dfslib.wire.s3_actions import Action

_ON_FILES: Final = frozenset({
    Action.GET_OBJECT, Action.GET_OBJECT_VERSION, Action.PUT_OBJECT, Action.DELETE_OBJECT, Action.DELETE_OBJECT_VERSION,
    Action.GET_OBJECT_TAGGING, Action.PUT_OBJECT_TAGGING, Action.DELETE_OBJECT_TAGGING, Action.LIST_BUCKET,
    Action.LIST_BUCKET_VERSIONS,
})  # fmt: skip
"""The actions that other interfaces have too."""


def bind(txn: ReadTxn, text: str, bucket: str, who: Principal, blocked: PublicAccessBlock) -> BoundPolicy:
    """Return the record for a policy that `who` sets. Raises MalformedPolicy, and AccessDenied if it is blocked."""
    statements = parse_policy(text, bucket)
    if any(one.is_public for one in statements):
        require_public_policies(blocked)
    accounts, keys = {}, {}
    for name in sorted({name for one in statements for name in one.names or ()}):
        if (user := find_user_by_name(txn, name)) is not None:
            accounts[name] = user.id
        if (key := find_s3_key(txn, name)) is not None:
            keys[name] = key.id
        if user is None and key is None:
            raise MalformedPolicy(f"the principal {name!r:.100} is no user and no access key: create or import it")
    return bound_to(statements, bucket, grantor_of(who), accounts, keys)


def require_public_policies(blocked: PublicAccessBlock) -> None:
    """Raise AccessDenied if no new public statement is allowed."""
    if blocked.block_public_policy:
        raise AccessDenied("the bucket's public access block forbids a policy that allows everyone: change it first")


def bound_to(
    statements: Sequence[Statement], bucket: str, grantor: Grantor, accounts: dict[str, int], keys: dict[str, str]
) -> BoundPolicy:
    """Return the record for a policy whose names stand for these users and keys."""
    closed_to = sorted({account for one in statements for account in _closed_by(one, accounts)})
    return BoundPolicy(bucket, grantor, accounts, keys, tuple(closed_to), any(one.is_deny for one in statements))


def grantor_of(who: Principal) -> Grantor:
    return Grantor(who.account) if who.is_member else Grantor(user=who.user)


def _closed_by(statement: Statement, accounts: Mapping[str, int]) -> Iterator[int]:
    """Yield the users who could evade a statement through another interface, and so may use only S3 for the bucket.

    A Deny for everyone that depends on how a request is made, such as without TLS, is about S3 alone.
    """
    if not statement.is_deny or statement.actions.isdisjoint(_ON_FILES):
        return
    if statement.names is not None:
        yield from (accounts[name] for name in statement.names if name in accounts)
    elif all(one.key.startswith((EXISTING_TAG, *TIMES)) for one in statement.conditions):
        yield ALL_MEMBERS
