"""Reads and writes a bucket's lifecycle rules as XML. wire/lifecycle.py validates them, and the namenode applies them.

An element that DFS does not know is refused. Ignoring a condition would delete more than its author intended.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date, time
from email.utils import formatdate
from typing import Final
from urllib.parse import quote
from xml.etree.ElementTree import Element

from aiohttp import web

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3.bodies import read_document
from dfslib.gateway.s3.configuration import get_config, set_config
from dfslib.gateway.s3.documents import Xml, children, document, element, fields, malformed, number_in, parse_time, word
from dfslib.gateway.s3.errors import S3Error
from dfslib.gateway.s3.request import Request
from dfslib.wire.lifecycle import Expiry, Lifecycle, Rule, Syntax

_MINIMUM: Final = "x-amz-transition-default-minimum-object-size"
_MINIMUMS: Final = ("all_storage_classes_128K", "varies_by_storage_class")
"""The header's values, S3's default first."""
_ACTIONS: Final = {
    "Expiration": ("Days", "Date", "ExpiredObjectDeleteMarker"),
    "NoncurrentVersionExpiration": ("NoncurrentDays", "NewerNoncurrentVersions"),
    "AbortIncompleteMultipartUpload": ("DaysAfterInitiation",),
}
_CONDITIONS: Final = ("Prefix", "ObjectSizeGreaterThan", "ObjectSizeLessThan")
_LAST_S: Final = 253_402_300_799
"""The last second of the year 9999."""


async def put_lifecycle(cluster: Cluster, request: Request) -> web.Response:
    lifecycle = parse_lifecycle(await read_document(request, "LifecycleConfiguration"), request.headers)
    await set_config(cluster, request, lifecycle=lifecycle)
    return web.Response(headers={_MINIMUM: lifecycle.transition_minimum or _MINIMUMS[0]})


async def get_lifecycle(cluster: Cluster, request: Request) -> web.Response:
    if (lifecycle := (await get_config(cluster, request, "lifecycle")).lifecycle) is None:
        raise S3Error("NoSuchLifecycleConfiguration", "the bucket has no lifecycle rules")
    minimum = lifecycle.transition_minimum if lifecycle.transition_minimum in _MINIMUMS else _MINIMUMS[0]
    return document("LifecycleConfiguration", *map(format_rule, lifecycle.rules), headers={_MINIMUM: minimum})


async def delete_lifecycle(cluster: Cluster, request: Request) -> web.Response:
    await set_config(cluster, request, lifecycle=None)
    return web.Response(status=204)


def expiry_headers(expiry: Expiry | None) -> dict[str, str]:
    if expiry is None:
        return {}
    when = formatdate(min(expiry.time_s, _LAST_S), usegmt=True)
    return {"x-amz-expiration": f'expiry-date="{when}", rule-id="{quote(expiry.rule)}"'}


def parse_lifecycle(configuration: Element, headers: Mapping[str, str]) -> Lifecycle:
    """Return the rules in a document. Raises S3Error, InvalidArgument."""
    if (minimum := headers.get(_MINIMUM, "")) not in ("", *_MINIMUMS):
        raise S3Error("InvalidArgument", f"{_MINIMUM} must be {' or '.join(_MINIMUMS)}")
    children(configuration, (), repeated="Rule")
    lifecycle = Lifecycle(tuple(map(_parse_rule, configuration)), minimum).with_ids()
    lifecycle.check()
    return lifecycle


def _parse_rule(rule: Element) -> Rule:
    if any(one.tag in ("Transition", "NoncurrentVersionTransition") for one in rule):
        raise S3Error(
            "InvalidStorageClass",
            "DFS has one storage class, so a rule cannot have a transition: remove it, and see `dfs ec` for cold data",
        )
    parts = children(rule, ("ID", "Status", "Prefix"), nested=("Filter", *_ACTIONS))
    actions: dict[str, Element] = {}
    for name in _ACTIONS.keys() & parts.keys():
        if not (found := children(parts[name], _ACTIONS[name])):
            raise malformed(f"{name} needs {' or '.join(_ACTIONS[name])}")
        actions |= found
    syntax, holder = _find_conditions(parts)
    conditions = children(holder, _CONDITIONS, repeated="Tag")
    has_markers = "ExpiredObjectDeleteMarker" in actions
    return Rule(
        id=rule.findtext("ID", ""),
        enabled=word(parts, "Status", ("Enabled", "Disabled")) == "Enabled",
        prefix=holder.findtext("Prefix"),
        tags=_parse_tags(holder.findall("Tag")),
        larger_than=number_in(conditions, "ObjectSizeGreaterThan"),
        smaller_than=number_in(conditions, "ObjectSizeLessThan"),
        days=number_in(actions, "Days"),
        on_date=_parse_date(actions["Date"].text or "") if "Date" in actions else None,
        noncurrent_days=number_in(actions, "NoncurrentDays"),
        noncurrent_kept=number_in(actions, "NewerNoncurrentVersions"),
        delete_markers=word(actions, "ExpiredObjectDeleteMarker", ("true", "false")) == "true" if has_markers else None,
        upload_days=number_in(actions, "DaysAfterInitiation"),
        syntax=syntax,
    )


def _find_conditions(parts: Mapping[str, Element]) -> tuple[Syntax, Element]:
    """Return an element whose children are a rule's conditions. Some clients add an empty Prefix or Filter."""
    prefix, holder = parts.get("Prefix"), parts.get("Filter", Element("Filter"))
    if prefix is not None and (prefix.text or "Filter" not in parts):
        if any(len(one) or one.text for one in holder):
            raise malformed("a rule cannot have both a Prefix and a Filter")
        holder = Element("Filter")
        holder.append(prefix)
        return Syntax.PREFIX, holder
    children(holder, _CONDITIONS, nested=("And", "Tag"))
    if len(holder) > 1:
        raise malformed("a Filter can have only one condition: put several in And")
    return (Syntax.FILTER, holder) if (conjunction := holder.find("And")) is None else (Syntax.AND, conjunction)


def _parse_tags(listed: list[Element]) -> dict[str, str]:
    for tag in listed:
        children(tag, ("Key", "Value"))
    tags = {tag.findtext("Key", ""): tag.findtext("Value", "") for tag in listed}
    if len(tags) < len(listed):
        raise S3Error("InvalidArgument", "each tag in a lifecycle rule must have a different key")
    return tags


def _parse_date(text: str) -> date:
    if (moment := parse_time(text)) is None or moment.time() != time():
        raise S3Error("InvalidArgument", "the Date of a lifecycle rule must be midnight in UTC: 2030-01-31T00:00:00Z")
    return moment.date()


def format_rule(rule: Rule) -> Xml:
    conditions = [
        fields(Prefix=rule.prefix),
        *(element("Tag", fields(Key=key, Value=value)) for key, value in rule.tags.items()),
        fields(ObjectSizeGreaterThan=rule.larger_than),
        fields(ObjectSizeLessThan=rule.smaller_than),
    ]
    if rule.syntax is Syntax.AND or sum(map(bool, conditions)) > 1:
        conditions = [element("And", *conditions)]
    is_bare = rule.syntax is Syntax.PREFIX and not (rule.tags or rule.has_sizes)
    midnight = None if rule.on_date is None else f"{rule.on_date.isoformat()}T00:00:00.000Z"
    actions = (
        fields(Days=rule.days, Date=midnight, ExpiredObjectDeleteMarker=rule.delete_markers),
        fields(NoncurrentDays=rule.noncurrent_days, NewerNoncurrentVersions=rule.noncurrent_kept),
        fields(DaysAfterInitiation=rule.upload_days),
    )
    return element(
        "Rule",
        fields(ID=rule.id),
        fields(Prefix=rule.prefix or "") if is_bare else element("Filter", *conditions),
        fields(Status="Enabled" if rule.enabled else "Disabled"),
        *(element(name, content) for name, content in zip(_ACTIONS, actions, strict=True) if content),
    )
