"""Collects what the conditions of a bucket policy can test about a request, and only the gateway knows."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from dfslib.gateway.s3.request import Request, to_bytes
from dfslib.transfer.browsers import is_https
from dfslib.wire.objects import Facts
from dfslib.wire.s3_actions import HEADER_FACTS, SECURE_TRANSPORT, SOURCE_IP

_PROXY_HEADERS: Final = ("Forwarded", "X-Forwarded-For", "X-Real-IP", "Via")
_DIRECTIVE: Final = "s3:x-amz-metadata-directive"


def facts_of(request: Request) -> Facts:
    """Return the condition keys that a request has, with their values."""
    http, form, query = request.http, request.form, request.query
    amazon = request.headers if form is None else form
    facts = {key: (amazon if key.startswith("s3:") else http.headers).get(name) for key, name in HEADER_FACTS.items()}
    kind = "POST" if form is not None else "REST-QUERY-STRING" if request.is_presigned else "REST-HEADER"
    directive = facts[_DIRECTIVE]
    limit = query.get("max-keys", "")
    facts |= {
        SOURCE_IP: _address(request),
        SECURE_TRANSPORT: str(is_https(http)).lower(),
        "s3:authtype": kind if request.caller.key else None,
        _DIRECTIVE: directive and directive.upper(),  # a copy accepts it in any letter case
        "s3:delimiter": query.get("delimiter"),
        "s3:max-keys": limit if limit.isascii() and limit.isdigit() else None,
    }
    return tuple((key, to_bytes(value).decode("utf-8", "replace")) for key, value in facts.items() if value is not None)


def _address(request: Request) -> str | None:
    """Return the client's IP address, or None if it may be that of a proxy, which would stand for everyone."""
    http, source = request.http, request.site.client_address
    text = ""
    if source == "forwarded":
        text = ",".join(http.headers.getall("X-Forwarded-For", ())).rpartition(",")[2]
    elif source == "peer" and not any(name in http.headers for name in _PROXY_HEADERS):
        text = http.remote or ""
    try:
        return str(ip_address(text.strip()))
    except ValueError:
        return None
