"""Parses a bucket policy. Whatever DFS would not enforce is an error, so that no statement is silently ignored."""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from functools import lru_cache
from typing import Any, Final, NamedTuple

from dfslib.errors import MalformedPolicy
from dfslib.namenode.access.bucket_policies.conditions import Condition, parse_condition
from dfslib.namenode.access.bucket_policies.patterns import Patterns
from dfslib.wire.bucket_config import POLICY_BYTES_MAX
from dfslib.wire.s3_actions import OBJECT_ACTIONS, Action

NOT_GRANTED: Final = frozenset({
    Action.CREATE_BUCKET, Action.DELETE_BUCKET, Action.PUT_BUCKET_POLICY, Action.DELETE_BUCKET_POLICY,
    Action.PUT_BUCKET_ACL, Action.PUT_BUCKET_PUBLIC_ACCESS_BLOCK,
})  # fmt: skip
"""No Allow covers these, because they would let a client take the bucket from its owner."""
_ARN: Final = "arn:aws:s3:::"
_USER_ARN: Final = re.compile(r"arn:aws:iam::[^:]*:user/(.+)")
_VERSIONS: Final = ("2012-10-17", "2008-10-17", "")
_ELEMENTS: Final = ("Sid", "Effect", "Principal", "Action", "NotAction", "Resource", "NotResource", "Condition")


class Statement(NamedTuple):
    """`names` are those of users and access keys, or None for everyone. Resources are `BUCKET` and `BUCKET/KEY`."""

    is_deny: bool
    names: frozenset[str] | None
    actions: frozenset[Action]
    resources: Patterns
    excludes_resources: bool
    conditions: tuple[Condition, ...]

    @property
    def is_public(self) -> bool:
        return not self.is_deny and self.names is None and not any(one.is_narrow for one in self.conditions)


@lru_cache(1024)
def parse_policy(text: str, bucket: str) -> tuple[Statement, ...]:
    """Return the statements of a policy for the bucket with this name. Raises MalformedPolicy."""
    try:
        if len(text.encode()) > POLICY_BYTES_MAX:
            raise MalformedPolicy(f"a policy can have at most {POLICY_BYTES_MAX} bytes: shorten it with wildcards")
        document = json.loads(text.removeprefix("\ufeff"), object_pairs_hook=_without_duplicates)
        json.dumps(document, ensure_ascii=False).encode()  # an escape may stand for half a character
    except (ValueError, RecursionError) as error:
        raise MalformedPolicy(f"the policy is not valid JSON: {error!s:.200}") from None
    top = _elements(document, "the policy", ("Version", "Id", "Statement"))
    if top.get("Version", "") not in _VERSIONS:
        raise MalformedPolicy(f"the policy's Version must be {_VERSIONS[0]}")
    if not (listed := top.get("Statement")):
        raise MalformedPolicy("the policy has no Statement: delete it instead")
    statements = []
    for number, one in enumerate(listed if isinstance(listed, list) else [listed], 1):
        try:
            statements.append(_statement(_elements(one, "it", _ELEMENTS), bucket))
        except MalformedPolicy as error:
            raise MalformedPolicy(f"statement {number} of the policy: {error.message}") from None
    return tuple(statements)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise MalformedPolicy(f"the policy has {name!r:.60} twice in one object: merge the two")
        found[name] = value
    return found


def _elements(value: object, what: str, known: Collection[str]) -> dict[str, Any]:
    """Return a JSON object's members under their `known` names, which it may spell in any letter case."""
    if not isinstance(value, dict):
        raise MalformedPolicy(f"{what} must be a JSON object")
    names = {name.lower(): name for name in known}
    if unknown := [name for name in value if name.lower() not in names]:
        raise MalformedPolicy(f"DFS does not support {unknown[0]!r:.60}: {what} can have {', '.join(known)}")
    return _without_duplicates([(names[name.lower()], member) for name, member in value.items()])


def _texts(value: object, what: str, kinds: tuple[type, ...] = (str,)) -> list[str]:
    values = value if isinstance(value, list) else [value]
    if not values or not all(isinstance(one, kinds) for one in values):
        raise MalformedPolicy(f"{what:.100} must be a string, or a list of strings that is not empty")
    return [one if isinstance(one, str) else json.dumps(one) for one in values]


def _either(elements: dict[str, Any], name: str) -> tuple[list[str], bool]:
    """Return the values of an element or of its negation, and whether it is the negation."""
    if (is_negated := f"Not{name}" in elements) == (name in elements):
        raise MalformedPolicy(f"it needs either {name} or Not{name}")
    return _texts(elements[f"Not{name}" if is_negated else name], name), is_negated


def _statement(elements: dict[str, Any], bucket: str) -> Statement:
    if (effect := str(elements.get("Effect")).strip().lower()) not in ("allow", "deny"):
        raise MalformedPolicy("Effect must be Allow or Deny")
    actions = _actions(*_either(elements, "Action"), is_deny=effect == "deny")
    arns, excludes = _either(elements, "Resource")
    resources = [_resource(arn.lstrip(), bucket) for arn in arns]
    on_objects = any("/" in one or "*" in one for one in resources)
    on_bucket = Patterns(resources).match(bucket)
    if not excludes and not any(on_objects if action in OBJECT_ACTIONS else on_bucket for action in actions):
        wanted = bucket if on_objects else f"{bucket}/*"
        raise MalformedPolicy(f"none of its actions applies to its resources: they need one like {_ARN}{wanted}")
    conditions = _conditions(elements.get("Condition", {}))
    return Statement(effect == "deny", _names(elements), actions, Patterns(resources), excludes, conditions)


def _actions(patterns: list[str], is_negated: bool, *, is_deny: bool) -> frozenset[Action]:
    listed: set[Action] = set()
    for pattern in patterns:
        matches = Patterns([pattern.strip().lower()]).match
        if not (found := {action for action in Action if matches(action.lower())}):
            raise MalformedPolicy(f"DFS does not have the action {pattern!r:.100}: remove it")
        if found <= NOT_GRANTED and not (is_deny or is_negated):
            raise MalformedPolicy(f"{pattern:.100} cannot be allowed, because only the bucket's owner may do that")
        listed |= found
    actions = frozenset(Action) - listed if is_negated else frozenset(listed)
    return actions if is_deny else actions - NOT_GRANTED


def _resource(arn: str, bucket: str) -> str:
    """Return the pattern in a resource's ARN, which must be able to match this bucket or its objects."""
    pattern = arn.removeprefix(_ARN)
    head, star, _ = pattern.partition("/")[0].partition("*")
    if (pattern == arn != "*") or not Patterns([head]).match(bucket[: len(head)] if star else bucket):
        raise MalformedPolicy(f"the resource {arn!r:.100} is not in this bucket: begin it with {_ARN}{bucket}")
    return pattern


def _names(elements: dict[str, Any]) -> frozenset[str] | None:
    if (principal := elements.get("Principal")) == "*":
        return None
    if not isinstance(principal, dict):
        raise MalformedPolicy('it needs a Principal: "*" for everyone, or {"AWS": [users and access keys]}')
    listed = [one.strip() for one in _texts(_elements(principal, "Principal", ("AWS",)).get("AWS"), "AWS")]
    names = frozenset(found[1] if (found := _USER_ARN.fullmatch(one)) else one for one in listed if one != "*")
    if other := next((name for name in names if name.startswith("arn:") or "*" in name), None):
        raise MalformedPolicy(f"DFS does not support the principal {other!r:.100}: name a user or an access key")
    return None if "*" in listed else names


def _conditions(element: object) -> tuple[Condition, ...]:
    if not isinstance(element, dict) or not all(isinstance(keys, dict) and keys for keys in element.values()):
        raise MalformedPolicy('Condition must look like {"OPERATOR": {"KEY": VALUES}}')
    return tuple(
        parse_condition(operator, key, _texts(values, key, (str, bool, int, float)))
        for operator, keys in element.items()
        for key, values in keys.items()
    )
