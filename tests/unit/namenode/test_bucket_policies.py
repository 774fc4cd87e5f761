"""The language of bucket policies: what it refuses, and what its wildcards and conditions mean."""

from __future__ import annotations

import json
from typing import Any

import pytest

from dfslib.errors import MalformedPolicy
from dfslib.namenode.access.bucket_policies.conditions import Unknown, parse_condition
from dfslib.namenode.access.bucket_policies.document import NOT_GRANTED, parse_policy
from dfslib.namenode.access.bucket_policies.patterns import Patterns
from dfslib.wire.s3_actions import Action

ARN = "arn:aws:s3:::"
READING = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"{ARN}site/*"}


def text_of(**changes: Any) -> str:
    return json.dumps({"Statement": [{name: one for name, one in (READING | changes).items() if one is not None}]})


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("", "not valid JSON"),
        ("[" * 20_000, "not valid JSON"),
        ("[]", "JSON object"),
        ('{"Statement": []}', "no Statement"),
        ('{"Statement": [], "statement": []}', "twice"),
        ('{"Version": "2030-01-01", "Statement": {}}', "Version"),
        (text_of(Sid="x" * 21_000), "at most 20480 bytes"),
        (text_of(Sid="\ud800"), "not valid JSON"),
        (text_of(Effect="Maybe"), "Allow or Deny"),
        (text_of(Principal=None), "needs a Principal"),
        (text_of(Principal=None, NotPrincipal="*"), "NotPrincipal"),
        (text_of(Principal={"Service": "logging.s3.amazonaws.com"}), "Service"),
        (text_of(Principal={"AWS": ["*", "arn:aws:iam::1:role/x"]}), "role/x"),
        (text_of(Principal={"AWS": "arn:aws:iam:::user/a*"}), "principal"),
        (text_of(Principal={"AWS": []}), "not empty"),
        (text_of(Action="s3:GetObjects"), "s3:GetObjects"),
        (text_of(Action=["s3:GetObject", "s3:RestoreObject"]), "s3:RestoreObject"),
        (text_of(Action="s3:PutBucketPolicy"), "cannot be allowed"),
        (text_of(Action=7), "must be a string"),
        (text_of(NotAction="s3:PutObject"), "either Action or NotAction"),
        (text_of(Resource="site/*"), "not in this bucket"),
        (text_of(Resource=f"{ARN}sites/*"), "not in this bucket"),
        (text_of(Resource=f"{ARN}other*"), "not in this bucket"),
        (text_of(Resource=f"{ARN}site"), "like arn:aws:s3:::site/*"),
        (text_of(Action="s3:ListBucket"), "none of its actions"),
        (text_of(Resource=f"{ARN}site/${{aws:username}}/*"), "variables"),
        (text_of(Condition={"StringEquals": {"aws:SourceVpc": "v"}}), "aws:SourceVpc"),
        (text_of(Condition={"StringEquals": {"s3:prefix": "${aws:username}"}}), "variables"),
        (text_of(Condition={"ForAnyValue:StringEquals": {"s3:prefix": "a"}}), "ForAnyValue"),
        (text_of(Condition={"StringEquals": {"aws:SourceIp": "10.0.0.1"}}), "use IpAddress"),
        (text_of(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.300"}}), "not valid"),
        (text_of(Condition={"Bool": {"aws:SecureTransport": "no"}}), "true or false"),
        (text_of(Condition={"DateLessThan": {"aws:CurrentTime": "tomorrow"}}), "not valid"),
        (text_of(Condition={"NumericEquals": {"s3:max-keys": "nan"}}), "a number"),
        (text_of(Condition={"StringEquals": {"s3:ExistingObjectTag/": "a"}}), "condition key"),
        (text_of(Condition={"StringEquals": {}}), "Condition must"),
    ],
    ids=lambda value: value[-40:],
)
def test_what_is_not_enforced_is_refused_by_name(text: str, named: str) -> None:
    with pytest.raises(MalformedPolicy) as refused:
        parse_policy(text, "site")
    assert named in refused.value.message


def test_letter_case_spaces_and_a_bom_do_not_matter() -> None:
    typed = {"effect": "allow ", "principal": {"aws": [" *"]}, "action": " S3:getobject", "resource": f"{ARN}s?t*"}
    (statement,) = parse_policy("\ufeff" + json.dumps({"ID": "", "statement": typed}, indent=1), "site")
    assert (statement.is_public, statement.actions) == (True, {Action.GET_OBJECT})


def test_wildcard_allows_no_action_that_takes_the_bucket_from_its_owner() -> None:
    assert parse_policy(text_of(Action="*"), "site")[0].actions == set(Action) - NOT_GRANTED
    denied = parse_policy(text_of(Effect="Deny", Action=None, NotAction="s3:Get*"), "site")[0].actions
    assert denied >= NOT_GRANTED
    assert Action.GET_OBJECT_VERSION not in denied


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        ("a/*", "a/b/\nc", "ab"),
        ("a/*.jpg", "a/b\n/c.jpg", "a/cxjpg"),
        ("a?c", "aéc", "abc\n"),
        ("[ab]*c", "[ab]c", "ac"),
        ("a", "a", "A"),
        ("*a" * 200 + "*b", "a" * 1000 + "b", "a" * 1000),
    ],
    ids=lambda value: repr(value[:12]),
)
def test_only_star_and_question_mark_are_wildcards(pattern: str, matching: str, other: str) -> None:
    assert Patterns([pattern]).match(matching)
    assert not Patterns([pattern]).match(other)


@pytest.mark.parametrize(
    ("operator", "key", "values", "holding", "failing"),
    [
        ("StringEquals", "s3:prefix", ["a", "b"], ["b"], ["A", None]),
        ("StringNotEquals", "s3:prefix", ["a", "b"], ["c", None], ["a", "b"]),
        ("StringEqualsIgnoreCase", "aws:UserAgent", ["Curl"], ["CURL"], ["wget"]),
        ("StringLikeIfExists", "aws:Referer", ["https://a/*"], ["https://a/b", None], ["https://b/"]),
        ("Null", "s3:x-amz-acl", ["true"], [None], ["private"]),
        ("Null", "s3:x-amz-acl", ["False"], ["private"], [None]),
        ("Bool", "aws:SecureTransport", ["false"], ["false"], ["true"]),
        ("IpAddress", "aws:SourceIp", ["10.1.2.3/16", "::1"], ["10.1.0.9", "::ffff:10.1.0.9", "::1"], ["10.2.0.1"]),
        ("NotIpAddress", "aws:SourceIp", ["10.0.0.0/8"], ["11.0.0.1", "::1"], ["10.0.0.1"]),
        ("NumericLessThanEquals", "s3:max-keys", ["10"], ["10", "9"], ["11", None]),
        ("DateGreaterThan", "aws:CurrentTime", ["1970-01-01T01:01:00+01:00"], ["61"], ["60"]),
    ],
)
def test_operators(operator: str, key: str, values: list[str], holding: list[Any], failing: list[Any]) -> None:
    holds = parse_condition(operator, key, values).holds
    for is_deny in (False, True):
        assert all(holds(fact, is_deny=is_deny) for fact in holding)
        assert not any(holds(fact, is_deny=is_deny) for fact in failing)
        assert holds(Unknown.HIDDEN, is_deny=is_deny) == is_deny


@pytest.mark.parametrize(
    ("condition", "is_public"),
    [
        ({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, False),
        ({"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "0.0.0.0/1"]}}, True),
        ({"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, True),
        ({"StringLike": {"aws:Referer": "https://a/*"}}, True),
    ],
)
def test_only_a_fixed_network_keeps_a_statement_for_everyone_private(condition: Any, is_public: bool) -> None:
    assert parse_policy(text_of(Condition=condition), "site")[0].is_public == is_public
