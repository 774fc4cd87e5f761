"""Evaluates conditional requests (RFC 9110, 13) for every server and method.

The functions are pure: they take the request's headers and the file's state. For a change, call them in the transaction
that makes it.
"""

from __future__ import annotations

import re
from datetime import UTC
from email.utils import formatdate, parsedate_to_datetime
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from dfslib.errors import ConditionFailed
from dfslib.model import Attr, FileType, format_etag

_ENTITY_TAG: Final = re.compile(r'(W/)?("[^\x00-\x20"\x7f]*")')
_NS: Final = 1_000_000_000


class Headers(Protocol):
    """The part of aiohttp's header type that this module uses."""

    def __contains__(self, name: object, /) -> bool: ...

    def getall(self, name: str, /) -> list[str]: ...


class Selected(NamedTuple):
    """The ETag and modification time of a resource, against which a request's preconditions are evaluated.

    The resource is the one that a GET of the same URL would return. `etag` includes its quotes, or is empty if there is
    none. `mtime_ns` is None if no timestamp reflects every change.
    """

    etag: str
    mtime_ns: int | None


def validators(attr: Attr) -> Selected:
    """Return the entity tag and modification time that preconditions are compared with."""
    return Selected(format_etag(attr) if attr.type is FileType.FILE else "", attr.mtime_ns)


class Conditions(NamedTuple):
    """The raw values of the four conditional headers; None for a missing one."""

    if_match: str | None = None
    if_none_match: str | None = None
    if_modified_since: str | None = None
    if_unmodified_since: str | None = None

    def require(self, selected: Selected | None) -> None:
        """Raise ConditionFailed unless the conditions allow a change. `selected` is None if the target is missing."""
        self.require_unchanged(selected)
        if self.if_none_match is not None and _any_matches(self.if_none_match, selected, weakly=True):
            raise ConditionFailed(f"If-None-Match does not hold: {_describe(selected)}")

    def change_headers(self) -> dict[str, str]:
        """Return the headers that pass the conditions of a change on to another server."""
        values = zip(_NAMES, self, strict=True)
        return {name: value for name, value in values if value is not None and name != "If-Modified-Since"}

    def is_known(self, selected: Selected) -> bool:
        """Return whether a GET or HEAD should get 304, because the client has this content. Raises ConditionFailed."""
        self.require_unchanged(selected)
        if self.if_none_match is not None:
            return _any_matches(self.if_none_match, selected, weakly=True)
        return _not_after(selected.mtime_ns, self.if_modified_since) is True

    def require_unchanged(self, selected: Selected | None) -> None:
        """Check only If-Match and If-Unmodified-Since. Raises ConditionFailed."""
        if self.if_match is not None:
            if not _any_matches(self.if_match, selected, weakly=False):
                raise ConditionFailed(f"If-Match does not hold: {_describe(selected)}")
        elif selected is not None and _not_after(selected.mtime_ns, self.if_unmodified_since) is False:
            raise ConditionFailed(f"If-Unmodified-Since does not hold: {_describe(selected)}")


NO_CONDITIONS: Final = Conditions()
_NAMES: Final = ("If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since")


def parse_conditions(headers: Headers) -> Conditions:
    """Collect the conditional headers. Repeated headers are joined with commas (5.3)."""
    if not any(map(headers.__contains__, _NAMES)):
        return NO_CONDITIONS
    return Conditions(*(", ".join(headers.getall(name)) if name in headers else None for name in _NAMES))


def range_applies(if_range: str | None, selected: Selected) -> bool:
    """Return whether Range should be honoured: If-Range is absent or matches the current content (13.1.5)."""
    if if_range is None:
        return True
    if '"' in if_range:
        return if_range.strip() == selected.etag  # the strong comparison
    # The second must match exactly: any other date belongs to different content.
    return selected.mtime_ns is not None and _parse_date(if_range) == selected.mtime_ns // _NS


def http_date(time_ns: int) -> str:
    """Format a time for Last-Modified, in whole seconds."""
    return _format_date(time_ns // _NS)


@lru_cache(maxsize=256)
def _format_date(time_s: int) -> str:
    return formatdate(time_s, usegmt=True)


def _any_matches(header: str, selected: Selected | None, *, weakly: bool) -> bool:
    """Return whether a tag in the header matches. `weakly` also accepts our tag as weakened by a proxy (8.8.3.2)."""
    if header.strip() == "*":
        return selected is not None
    if selected is None or not selected.etag:
        return False
    return any(tag == selected.etag and (weakly or not weak) for weak, tag in _ENTITY_TAG.findall(header))


def _not_after(mtime_ns: int | None, header: str | None) -> bool | None:
    """Return whether the mtime is at or before the date; None if either is missing or the date is invalid."""
    if mtime_ns is None or header is None:
        return None
    seconds = _parse_date(header)
    return None if seconds is None else mtime_ns // _NS <= seconds


def _parse_date(text: str) -> int | None:
    """Parse an HTTP date into seconds since the epoch. Return None if it is invalid, so that it is ignored (13.1.3)."""
    try:
        date = parsedate_to_datetime(text)
        return int((date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp())  # asctime dates have no zone
    except (ValueError, OverflowError):
        return None


def _describe(selected: Selected | None) -> str:
    if selected is None:
        return "the path does not exist"
    return f"the current ETag is {selected.etag}" if selected.etag else "the path has no ETag"
