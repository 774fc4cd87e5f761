"""A bucket's CORS rules, which say what the pages of other origins may request and read."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from xml.etree.ElementTree import Element

import msgspec
from aiohttp import web

from dfslib.errors import InvalidArgument
from dfslib.gateway.node import Cluster
from dfslib.gateway.s3.bodies import read_document
from dfslib.gateway.s3.configuration import get_config, set_config
from dfslib.gateway.s3.documents import document, element, fields, malformed
from dfslib.gateway.s3.errors import S3Error
from dfslib.gateway.s3.request import Request, parse_number
from dfslib.wire import objects as wire
from dfslib.wire.bucket_config import CORS_RULES_MAX, CorsRule

_BYTES_MAX: Final = 64 << 10
_LISTS: Final = ("AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader")


def _parse_rule(rule: Element) -> CorsRule:
    origins, methods, headers, exposed = ([(one.text or "").strip() for one in rule.iterfind(tag)] for tag in _LISTS)
    if not origins or not methods:
        raise malformed("each rule needs an AllowedOrigin and an AllowedMethod")
    age = rule.findtext("MaxAgeSeconds")
    max_age_s = None if age is None else parse_number(age.strip(), "MaxAgeSeconds")
    parsed = CorsRule(origins, methods, headers, exposed, max_age_s, rule.findtext("ID"))
    try:
        parsed.check()
    except InvalidArgument as error:
        raise S3Error("InvalidRequest", error.message) from None
    return parsed


async def put_cors(cluster: Cluster, request: Request) -> web.Response:
    listed = (await read_document(request, "CORSConfiguration")).findall("CORSRule")
    rules = [_parse_rule(rule) for rule in listed[: CORS_RULES_MAX + 1]]
    if not 0 < len(listed) <= CORS_RULES_MAX or len(msgspec.msgpack.encode(rules)) > _BYTES_MAX:
        raise malformed(f"it must have 1 to {CORS_RULES_MAX} rules in at most {_BYTES_MAX} bytes")
    await set_config(cluster, request, cors=rules)
    return web.Response()


async def delete_cors(cluster: Cluster, request: Request) -> web.Response:
    await set_config(cluster, request, cors=None)
    return web.Response(status=204)


async def get_cors(cluster: Cluster, request: Request) -> web.Response:
    stored = (await get_config(cluster, request, "cors")).cors
    if not stored:
        raise S3Error("NoSuchCORSConfiguration", "the bucket has no CORS rules")
    rules = (
        element(
            "CORSRule",
            fields(ID=rule.id),
            *(
                element(tag, value)
                for tag, values in zip(_LISTS, (rule.origins, rule.methods, rule.headers, rule.exposed), strict=True)
                for value in values
            ),
            fields(MaxAgeSeconds=rule.max_age_s),
        )
        for rule in stored
    )
    return document("CORSConfiguration", *rules)


async def cors_headers(cluster: Cluster, request: Request) -> dict[str, str]:
    """Return the response headers of the first rule that allows a request with an `Origin`, if there is one."""
    headers = request.http.headers
    origin, method = headers["Origin"], headers.get("Access-Control-Request-Method", request.http.method)
    wanted = [
        one.strip().lower() for one in headers.get("Access-Control-Request-Headers", "").split(",") if one.strip()
    ]
    stored = (
        await cluster.namenode.call(wire.ANONYMOUS, wire.GetCors(request.name.bucket), wire.Configured)
    ).config.cors
    for rule in stored if stored and "".join([origin, *wanted]).isascii() else ():
        if (
            method in rule.methods
            and _matches(origin, rule.origins)
            and all(_matches(one, rule.headers) for one in wanted)
        ):
            is_any = "*" in rule.origins
            allowed = {
                "Access-Control-Allow-Origin": "*" if is_any else origin,
                "Access-Control-Allow-Credentials": "" if is_any else "true",
                "Access-Control-Allow-Methods": ", ".join(rule.methods),
                "Access-Control-Allow-Headers": ", ".join(wanted),
                "Access-Control-Expose-Headers": ", ".join(rule.exposed),
                "Access-Control-Max-Age": "" if rule.max_age_s is None else str(rule.max_age_s),
                "Vary": "Origin, Access-Control-Request-Headers, Access-Control-Request-Method",
            }
            return {name: value for name, value in allowed.items() if value}
    return {}


def _matches(text: str, patterns: Sequence[str]) -> bool:
    text = text.lower()
    for pattern in patterns:
        head, star, tail = pattern.lower().partition("*")
        if text.startswith(head) and text[len(head) :].endswith(tail) if star else text == head:
            return True
    return False


def preflight(request: Request) -> web.Response:
    """Answer an OPTIONS request, whose `extra_headers` come from `cors_headers`."""
    if not ("Origin" in request.headers and "Access-Control-Request-Method" in request.headers):
        raise S3Error("BadRequest", "a preflight request needs Origin and Access-Control-Request-Method")
    if "Access-Control-Allow-Origin" not in request.extra_headers:
        raise S3Error("AccessForbidden", "the bucket's CORS rules do not allow this request")
    return web.Response()
