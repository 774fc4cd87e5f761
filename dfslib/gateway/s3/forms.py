"""PostObject: an upload from an HTML form, limited by a signed policy unless the bucket lets anyone write."""

from __future__ import annotations

import asyncio
import re
import warnings
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from typing import Final
from urllib.parse import quote, unquote, urlencode
from xml.sax.saxutils import escape

import msgspec
from aiohttp import BadContentDispositionHeader, BadContentDispositionParam, BodyPartReader, web
from aiohttp.http_exceptions import HttpProcessingError
from msgspec.structs import replace

from dfslib.gateway.node import Cluster
from dfslib.gateway.s3 import checksums, documents, encryption, metadata
from dfslib.gateway.s3.acls import object_acl
from dfslib.gateway.s3.authentication import Authenticator
from dfslib.gateway.s3.bodies import OBJECT_BYTES_MAX, Body
from dfslib.gateway.s3.buckets import find_bucket
from dfslib.gateway.s3.documents import document, fields
from dfslib.gateway.s3.errors import S3Error
from dfslib.gateway.s3.object_lock import lock_in_headers
from dfslib.gateway.s3.request import Request, check_key, to_bytes, to_text
from dfslib.gateway.s3.writing import store_object
from dfslib.transfer.body import send_continue
from dfslib.wire.objects import UNGUARDED, Description, Name
from dfslib.wire.s3_actions import Action
from dfslib.wire.undecodable import UNDECODABLE

_FIELDS_MAX: Final = 100
_FIELD_BYTES_MAX: Final = 64 << 10
"""For all fields before the file together."""
_PIECE_BYTES: Final = 256 << 10
_NOT_IN_POLICY: Final = frozenset({"policy", "signature", "awsaccesskeyid", "x-amz-signature"})
_FILE_NAME: Final = "${filename}"
_URL_FIELDS: Final = ("success_action_redirect", "redirect", "x-amz-tagging")
_PARAMETER: Final = re.compile(r';\s*([\w*-]+)\s*=\s*(?:"((?:\\"(?!\s*$)|[^"])*)"|([^;]*))', re.ASCII)
"""Browsers send a backslash as it is, so unlike in other headers it escapes nothing but a quote."""

# aiohttp also parses that header. Python would log, and remember for ever, each value that it warns about.
warnings.filterwarnings("ignore", category=BadContentDispositionHeader)
warnings.filterwarnings("ignore", category=BadContentDispositionParam)


class _Policy(msgspec.Struct, frozen=True):
    expiration: str
    conditions: list[dict[str, str | int] | tuple[str, str | int, str | int]]


async def post_object(cluster: Cluster, authenticator: Authenticator, request: Request) -> web.Response:
    form, file = await _read_fields(request)
    if "key" not in form:
        raise S3Error("InvalidArgument", "the form needs the field 'key' before the file")
    is_signed = not form.keys().isdisjoint(_NOT_IN_POLICY)
    caller = await authenticator.authenticate_form(form) if is_signed else request.caller
    request.caller = caller = replace(caller, address=request.http.remote or "", action=Action.PUT_OBJECT)
    form = _with_file_name(form, _file_name(file))
    name = Name(request.name.bucket, to_bytes(form["key"]))
    canned = form.get("acl") or form.get("x-amz-acl", "")
    request.form = form | {"x-amz-acl": canned} if canned else form
    if is_signed:
        sizes = _check_policy(form | {"bucket": name.bucket}, authenticator.now_s())
    else:
        sizes = range(OBJECT_BYTES_MAX + 1)
        await find_bucket(cluster, request)  # refuse it before its file is read
    if not name.key:
        raise S3Error("InvalidArgument", "the key is empty: choose a file, or give a key")
    check_key(name.key, is_new=True)
    if encryption.HEADER in form:
        encryption.check_header(request, form)
    metadata.require_supported(form)
    acl = await object_acl(cluster, request, canned)
    tagging = await documents.parse(to_bytes(form["tagging"]), "Tagging") if form.get("tagging") else None
    tags = metadata.tags_in_header(form) if tagging is None else metadata.tags_in_document(tagging)
    template = Description("", headers=metadata.stored_headers(form), tags=tags)
    redirect = form.get("success_action_redirect") or form.get("redirect", "")
    if not (redirect.isascii() and redirect.isprintable()):
        raise S3Error("InvalidArgument", "success_action_redirect must be a URL")
    body = Body(_content(file, request), form, sizes)
    headers = await store_object(cluster, caller, name, body, template, UNGUARDED, acl, lock_in_headers(form))
    headers["Location"] = request.location(name)
    if redirect:
        result = urlencode({"bucket": name.bucket, "key": name.key, "etag": headers["ETag"]})
        return web.Response(status=303, headers=headers | {"Location": f"{redirect}{'?&'['?' in redirect]}{result}"})
    status = form.get("success_action_status")
    if status == "201":
        described = fields(Location=headers["Location"], Bucket=name.bucket, Key=form["key"], ETag=headers["ETag"])
        return document("PostResponse", described, status=201, headers=headers)
    return web.Response(status=200 if status == "200" else 204, headers=headers)


@contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except TimeoutError:
        raise S3Error("RequestTimeout", "the form did not arrive in time") from None
    except (ValueError, AssertionError, RuntimeError, HttpProcessingError) as error:  # as aiohttp's reader raises them
        raise S3Error("MalformedPOSTRequest", f"the body is not valid multipart/form-data: {error!s:.200}") from None


async def _read_fields(request: Request) -> tuple[dict[str, str], BodyPartReader]:
    """Return the fields that precede the file, by lower-case name, and the file. Later fields are ignored."""
    if request.http.content_type != "multipart/form-data":
        raise S3Error("PreconditionFailed", "a POST to a bucket must be multipart/form-data")
    send_continue(request.http)
    form: dict[str, str] = {}
    left = _FIELD_BYTES_MAX
    with _parsing():
        async with asyncio.timeout(request.timeout_s):
            reader = await request.http.multipart()
            for _ in range(_FIELDS_MAX):
                if not isinstance(part := await reader.next(), BodyPartReader):
                    break
                name, value = _disposition(part).get("name", "").lower(), b""
                if name == "file":
                    return form, part
                while not part.at_eof() and len(value) <= left:
                    value += await part.read_chunk()
                if (left := left - len(name) - len(value)) < 0:
                    raise S3Error("MaxPostPreDataLengthExceededError", "the fields before the file are too long")
                form[name] = f"{form[name]},{to_text(value)}" if name in form else to_text(value)
    raise S3Error("InvalidArgument", f"the form needs a field 'file' among its first {_FIELDS_MAX}")


def _disposition(part: BodyPartReader) -> dict[str, str]:
    """Return the parameters of a part's Content-Disposition. aiohttp drops backslashes, and fails on semicolons."""
    found = _PARAMETER.findall(part.headers.get("Content-Disposition", ""))
    return {name.lower(): quoted.replace('\\"', '"') or bare.strip() for name, quoted, bare in found}


def _file_name(file: BodyPartReader) -> str:
    """Return the name of the uploaded file, without the directories that some clients send."""
    parameters = _disposition(file)
    charset, _, encoded = parameters.get("filename*", "").partition("'")
    name = parameters.get("filename", "")
    if charset.lower() == "utf-8":
        name = unquote(encoded.partition("'")[2], errors="surrogateescape")
    return name.replace("\\", "/").rpartition("/")[2]


def _with_file_name(form: Mapping[str, str], name: str) -> dict[str, str]:
    """Replace `${filename}` in every field. As in S3, the policy applies to the result. Raises S3Error."""
    if sum(value.count(_FILE_NAME) for value in form.values()) * len(name) > _FIELD_BYTES_MAX:
        raise S3Error("MaxPostPreDataLengthExceededError", "the fields are too long with the file's name in them")
    written = dict.fromkeys(_URL_FIELDS, quote(to_bytes(name), "")) | {"tagging": escape(name)}
    return {field: value.replace(_FILE_NAME, written.get(field, name)) for field, value in form.items()}


async def _content(file: BodyPartReader, request: Request) -> AsyncIterator[bytes]:
    while not file.at_eof():
        with _parsing():
            async with asyncio.timeout(request.timeout_s):
                piece = await file.read_chunk(_PIECE_BYTES)
        yield piece


def _check_policy(form: Mapping[str, str], now_s: float) -> range:
    """Raise S3Error unless the form's policy allows exactly these fields. Return the sizes that it allows."""
    try:
        policy = msgspec.json.decode(checksums.decoded(form["policy"].strip()), type=_Policy)
        expiration = datetime.fromisoformat(policy.expiration)
    except (*UNDECODABLE, ValueError) as error:
        raise _invalid(str(error)) from None
    if "T" not in policy.expiration or expiration.tzinfo is None:
        raise _invalid("its expiration must look like 2027-01-01T12:00:00Z")
    if expiration.timestamp() <= now_s:
        raise S3Error("AccessDenied", "the policy has expired")
    sizes, covered = range(OBJECT_BYTES_MAX + 1), set(_NOT_IN_POLICY)
    for condition in policy.conditions:
        if isinstance(condition, dict):
            if len(condition) != 1:
                raise _invalid("a condition must concern exactly one field")
            condition = next(("eq", f"${name}", value) for name, value in condition.items())
        test, field, wanted = condition[0].lower(), str(condition[1]).lower(), str(condition[2])
        if test == "content-length-range" and all(text.isascii() and text.isdigit() for text in (field, wanted)):
            sizes = range(max(sizes.start, int(field[:30])), min(sizes.stop, int(wanted[:30]) + 1))
            continue
        if test not in ("eq", "starts-with") or not field.startswith("$"):
            raise _invalid(f"{list(condition)!r:.200} is not a valid condition")
        value = form.get(field[1:], "")
        values = value.split(",") if field == "$content-type" else [value]  # browsers use the last of a list
        if not (value == wanted if test == "eq" else all(one.strip().startswith(wanted) for one in values)):
            raise S3Error("AccessDenied", f"the form does not meet the policy's condition on {field[1:]}")
        covered.add(field[1:])
    if extra := [name for name in form if name not in covered and not name.startswith(("x-ignore-", checksums.PREFIX))]:
        raise S3Error("AccessDenied", f"the policy has no condition on {', '.join(extra)}")
    return sizes


def _invalid(reason: str) -> S3Error:
    return S3Error("InvalidPolicyDocument", f"the policy is not valid: {reason}")
