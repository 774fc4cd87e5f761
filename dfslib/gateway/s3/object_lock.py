"""Object lock: a bucket's configuration, and the retention and legal hold of a version, as XML and as headers."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final
from xml.etree.ElementTree import Element

from aiohttp import web

from dfslib.errors import InvalidArgument, NoObjectLock
from dfslib.gateway.node import Cluster
from dfslib.gateway.s3.bodies import read_document
from dfslib.gateway.s3.configuration import get_config, set_config
from dfslib.gateway.s3.documents import children, document, element, fields, malformed, number_in, parse_time, word
from dfslib.gateway.s3.errors import S3Error
from dfslib.gateway.s3.request import Request
from dfslib.model import ObjectLock, RetentionMode
from dfslib.wire import objects as wire
from dfslib.wire.object_lock import NOT_ENABLED, LockConfiguration, NewLock, Retention

_MODE: Final = "x-amz-object-lock-mode"
_UNTIL: Final = "x-amz-object-lock-retain-until-date"
_HOLD: Final = "x-amz-object-lock-legal-hold"
_MODES: Final = tuple(RetentionMode)
_HOLDS: Final = {"ON": True, "OFF": False}
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


async def put_configuration(cluster: Cluster, request: Request) -> web.Response:
    configuration = parse_configuration(await read_document(request, "ObjectLockConfiguration"))
    await set_config(cluster, request, object_lock=configuration)
    return web.Response()


def parse_configuration(top: Element) -> LockConfiguration:
    parts = children(top, ("ObjectLockEnabled",), nested=("Rule",))
    word(parts, "ObjectLockEnabled", ("Enabled",))
    if "Rule" not in parts:
        return LockConfiguration()
    if (default := children(parts["Rule"], (), nested=("DefaultRetention",)).get("DefaultRetention")) is None:
        raise malformed("a Rule needs a DefaultRetention")
    parts = children(default, ("Mode", "Days", "Years"))
    if ("Days" in parts) == ("Years" in parts):
        raise malformed("a DefaultRetention needs either Days or Years")
    mode = RetentionMode(word(parts, "Mode", _MODES))
    configuration = LockConfiguration(mode, number_in(parts, "Days"), number_in(parts, "Years"))
    try:
        configuration.check()
    except InvalidArgument as error:
        raise S3Error("InvalidRetentionPeriod", error.message) from None
    return configuration


async def get_configuration(cluster: Cluster, request: Request) -> web.Response:
    if (found := (await get_config(cluster, request, "object_lock")).object_lock) is None:
        raise S3Error("ObjectLockConfigurationNotFoundError", "the bucket does not have object lock")
    default = element("DefaultRetention", fields(Mode=found.mode, Days=found.days, Years=found.years))
    return document("ObjectLockConfiguration", fields(ObjectLockEnabled="Enabled", Rule=found.mode and default))


async def put_retention(cluster: Cluster, request: Request) -> web.Response:
    """Set a version's retention or, with an empty document, remove it."""
    parts = children(await read_document(request, "Retention"), ("Mode", "RetainUntilDate"))
    retention = None
    if any((one.text or "").strip() for one in parts.values()):
        mode = RetentionMode(word(parts, "Mode", _MODES))
        if "RetainUntilDate" not in parts:
            raise malformed("a Retention with a Mode needs a RetainUntilDate")
        retention = Retention(mode, _parse_until(parts["RetainUntilDate"].text or ""))
    call = wire.SetRetention(request.name, retention, wants_bypass(request))
    await cluster.namenode.call(request.caller, call, wire.Written)
    return web.Response()


async def get_retention(cluster: Cluster, request: Request) -> web.Response:
    if (lock := await _find_lock(cluster, request)).mode is None:
        raise S3Error("NoSuchObjectLockConfiguration", "the version has no retention")
    return document("Retention", fields(Mode=lock.mode, RetainUntilDate=_format_until(lock.until_us)))


async def put_hold(cluster: Cluster, request: Request) -> web.Response:
    status = word(children(await read_document(request, "LegalHold"), ("Status",)), "Status", _HOLDS)
    await cluster.namenode.call(request.caller, wire.SetHold(request.name, _HOLDS[status]), wire.Written)
    return web.Response()


async def get_hold(cluster: Cluster, request: Request) -> web.Response:
    if (lock := await _find_lock(cluster, request)).has_hold is None:
        raise S3Error("NoSuchObjectLockConfiguration", "the version has never had a legal hold")
    return document("LegalHold", fields(Status="ON" if lock.has_hold else "OFF"))


async def _find_lock(cluster: Cluster, request: Request) -> ObjectLock:
    """Return the lock of the request's version. Raises NoObjectLock if its bucket cannot have any."""
    lock = (await cluster.namenode.call(request.caller, wire.Find(request.name), wire.Found)).attr.lock
    if lock is None and (await get_config(cluster, request, "object_lock")).object_lock is None:
        raise NoObjectLock(NOT_ENABLED)
    return lock or ObjectLock()


def wants_bypass(request: Request) -> bool:
    return is_true(request.headers, "x-amz-bypass-governance-retention")


def is_true(headers: Mapping[str, str], name: str) -> bool:
    """Return the value of a header that is a flag. Raises S3Error."""
    if (value := headers.get(name, "").strip().lower()) not in ("", "true", "false"):
        raise S3Error("InvalidArgument", f"{name} must be true or false")
    return value == "true"


def lock_in_headers(headers: Mapping[str, str]) -> NewLock | None:
    """Return the lock that a write asks for in its headers or form fields, if any. Raises S3Error."""
    mode, until, hold = headers.get(_MODE, ""), headers.get(_UNTIL, ""), headers.get(_HOLD, "")
    if not (mode or until or hold):
        return None
    mode, hold = mode.strip().upper(), hold.strip().upper()
    if (mode or until) and not (mode in _MODES and until):
        raise S3Error("InvalidArgument", f"a retention needs {_MODE} ({' or '.join(_MODES)}) and {_UNTIL}")
    if hold and hold not in _HOLDS:
        raise S3Error("InvalidArgument", f"{_HOLD} must be ON or OFF")
    return NewLock(Retention(RetentionMode(mode), _parse_until(until)) if mode else None, _HOLDS.get(hold))


def lock_headers(lock: ObjectLock) -> dict[str, str]:
    headers = {} if lock.mode is None else {_MODE: lock.mode.value, _UNTIL: _format_until(lock.until_us)}
    return headers if lock.has_hold is None else headers | {_HOLD: "ON" if lock.has_hold else "OFF"}


def _parse_until(text: str) -> int:
    if (moment := parse_time(text)) is None or moment < _EPOCH:
        raise S3Error("InvalidArgument", "the date of a retention must be in the future, such as 2040-01-31T12:00:00Z")
    return (moment - _EPOCH) // _MICROSECOND


def _format_until(until_us: int) -> str:
    precision = "microseconds" if until_us % 1000 else "milliseconds"
    return (_EPOCH + until_us * _MICROSECOND).isoformat(timespec=precision).replace("+00:00", "Z")
