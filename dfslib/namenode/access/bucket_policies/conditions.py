"""The `Condition` element of a statement: the operators and the keys that DFS evaluates."""

from __future__ import annotations

import enum
import math
import operator
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Final, NamedTuple

from dfslib.errors import MalformedPolicy
from dfslib.namenode.access.bucket_policies.patterns import Patterns, without_variables
from dfslib.wire.s3_actions import HEADER_FACTS, SECURE_TRANSPORT, SOURCE_IP

EXISTING_TAG: Final = "s3:existingobjecttag/"
REQUEST_TAG: Final = "s3:requestobjecttag/"
TIMES: Final = ("aws:currenttime", "aws:epochtime")


class Unknown(enum.Enum):
    """Why the value of a key is not known."""

    HIDDEN = enum.auto()
    """It cannot be found out, so the condition holds in a Deny and not in an Allow."""
    ELSEWHERE = enum.auto()
    """Another call of the same upload is checked against it, so the condition holds in an Allow and not in a Deny."""


Fact = str | Unknown | None
"""The value of a key for a request, or None if the request has none."""
_Test = Callable[[str], bool]


class Condition(NamedTuple):
    """One key under one operator. `test` applies to the key's value, and `if_absent` is the result without one.

    `is_narrow` says that only a fixed set of networks meets it, so that it keeps a statement from being public.
    """

    key: str
    test: _Test
    if_absent: bool
    is_narrow: bool = False

    def holds(self, fact: Fact, *, is_deny: bool) -> bool:
        if isinstance(fact, Unknown):
            return is_deny == (fact is Unknown.HIDDEN)
        return self.if_absent if fact is None else self.test(fact)


def _equals(values: list[str]) -> _Test:
    return frozenset(map(without_variables, values)).__contains__


def _equals_in_any_case(values: list[str]) -> _Test:
    test = _equals([value.lower() for value in values])
    return lambda text: test(text.lower())


def _bool(values: list[str]) -> _Test:
    if not {value.strip().lower() for value in values} <= {"true", "false"}:
        raise ValueError("it must be true or false")
    return _equals_in_any_case([value.strip() for value in values])


def _number(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("it must be a number")
    return number


def _seconds(text: str) -> float:
    """Parse a time in ISO 8601, by default in UTC, or in seconds since 1970."""
    if text.strip().isdecimal():
        return _number(text)
    moment = datetime.fromisoformat(text.strip())
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()


def _compared(parse: Callable[[str], float], compare: Callable[[float, float], bool], values: list[str]) -> _Test:
    limits = [parse(value) for value in values]
    return lambda text: any(compare(float(text), limit) for limit in limits)


def _in_networks(values: list[str]) -> _Test:
    networks = [ip_network(value.strip(), strict=False) for value in values]

    def test(text: str) -> bool:
        address = ip_address(text)
        address = (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
        return any(address in network for network in networks)

    return test


def _are_narrow(values: list[str]) -> bool:
    """Apply S3's rule: a range that is larger than /8, or /32 in IPv6, counts as public."""
    networks = (ip_network(value.strip(), strict=False) for value in values)
    return all(network.prefixlen >= network.max_prefixlen // 4 for network in networks)


_COMPARISONS: Final = {
    "equals": operator.eq,
    "lessthan": operator.lt,
    "lessthanequals": operator.le,
    "greaterthan": operator.gt,
    "greaterthanequals": operator.ge,
}
_OPERATORS: Final[dict[str, tuple[str, Callable[[list[str]], _Test]]]] = {
    "stringequals": ("String", _equals),
    "stringequalsignorecase": ("String", _equals_in_any_case),
    "stringlike": ("String", lambda values: Patterns(values).match),
    "bool": ("Bool", _bool),
    "ipaddress": ("IpAddress", _in_networks),
    **{f"numeric{name}": ("Numeric", partial(_compared, _number, one)) for name, one in _COMPARISONS.items()},
    **{f"date{name}": ("Date", partial(_compared, _seconds, one)) for name, one in _COMPARISONS.items()},
}
"""The family of each operator, and the function that builds its test."""
_NEGATIONS: Final = {
    "stringnotequals": "stringequals",
    "stringnotequalsignorecase": "stringequalsignorecase",
    "stringnotlike": "stringlike",
    "notipaddress": "ipaddress",
    "numericnotequals": "numericequals",
    "datenotequals": "dateequals",
}
_KEYS: Final[dict[str, tuple[str, ...]]] = {
    SOURCE_IP: ("IpAddress",),
    SECURE_TRANSPORT: ("Bool", "String"),
    "s3:max-keys": ("Numeric", "String"),
    **dict.fromkeys(TIMES, ("Date", "Numeric")),
    **dict.fromkeys(("s3:prefix", "s3:delimiter", "s3:versionid", "s3:authtype", *HEADER_FACTS), ("String",)),
    **dict.fromkeys((EXISTING_TAG, REQUEST_TAG), ("String",)),
}
"""The families of operators that apply to each key."""


def parse_condition(operator_name: str, key_name: str, values: list[str]) -> Condition:
    """Return the condition for one key under one operator. Raises MalformedPolicy."""
    head, slash, tag = key_name.strip().partition("/")
    kind = head.lower() + slash
    if kind not in _KEYS or bool(slash) != bool(tag):
        raise MalformedPolicy(f"DFS does not support the condition key {key_name!r:.100}")
    key, full_name = kind + tag, operator_name.strip().lower()
    name = full_name.removesuffix("ifexists")
    try:
        if full_name == "null":
            is_null = _bool(values)
            return Condition(key, lambda _: is_null("false"), is_null("true"))
        is_negated = name in _NEGATIONS
        if (known := _OPERATORS.get(_NEGATIONS.get(name, name))) is None:
            raise MalformedPolicy(f"DFS does not support the condition operator {operator_name!r:.100}")
        family, build = known
        if family not in _KEYS[kind]:
            raise MalformedPolicy(f"{operator_name} does not apply to {key_name:.100}: use {_KEYS[kind][0]} operators")
        test = build(values)
    except (ValueError, OverflowError) as error:
        raise MalformedPolicy(f"a value of {key_name:.100} is not valid: {error!s:.200}") from None
    is_narrow = full_name == "ipaddress" and _are_narrow(values)
    return Condition(key, lambda text: test(text) != is_negated, is_negated or name != full_name, is_narrow)
