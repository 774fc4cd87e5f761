"""Conditions of a request on what is there now (RFC 9110, 13), decided in one place for every server and method.

Pure: the request's headers and the state of the file in, the decision out. Who changes something asks in the
transaction that does it.
"""

from __future__ import annotations

import re
from datetime import UTC
from email.utils import formatdate, parsedate_to_datetime
from typing import Final, NamedTuple, Protocol

from dfslib.errors import ConditionFailed

_ENTITY_TAG: Final = re.compile(r'(W/)?("[^\x00-\x20"\x7f]*")')
_NS: Final = 1_000_000_000


class Headers(Protocol):
    """What is needed of the headers of aiohttp."""

    def __contains__(self, name: object, /) -> bool: ...

    def getall(self, name: str, /) -> list[str]: ...


class Selected(NamedTuple):
    """What a GET of the same URL would give. `etag` has its quotes, and is empty of what has none; `mtime_ns` is None
    of what has no time that tells of every change."""

    etag: str
    mtime_ns: int | None


class Conditions(NamedTuple):
    """The four headers, each as it came; None where it is missing."""

    if_match: str | None = None
    if_none_match: str | None = None
    if_modified_since: str | None = None
    if_unmodified_since: str | None = None

    def require(self, selected: Selected | None) -> None:
        """For a method that changes something; `selected` is None where nothing is there. Raises ConditionFailed."""
        self.require_unchanged(selected)
        if self.if_none_match is not None and _any_matches(self.if_none_match, selected, weakly=True):
            raise ConditionFailed(f"If-None-Match does not hold: {_describe(selected)}")

    def is_known(self, selected: Selected) -> bool:
        """For GET and HEAD: whether the client has this content, so that 304 answers it. Raises ConditionFailed."""
        self.require_unchanged(selected)
        if self.if_none_match is not None:
            return _any_matches(self.if_none_match, selected, weakly=True)
        return _not_after(selected.mtime_ns, self.if_modified_since) is True

    def require_unchanged(self, selected: Selected | None) -> None:
        """Only what says which version is meant: If-Match and If-Unmodified-Since. Raises ConditionFailed."""
        if self.if_match is not None:
            if not _any_matches(self.if_match, selected, weakly=False):
                raise ConditionFailed(f"If-Match does not hold: {_describe(selected)}")
        elif selected is not None and _not_after(selected.mtime_ns, self.if_unmodified_since) is False:
            raise ConditionFailed(f"If-Unmodified-Since does not hold: {_describe(selected)}")


NO_CONDITIONS: Final = Conditions()
_NAMES: Final = ("If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since")


def parse_conditions(headers: Headers) -> Conditions:
    """Several lines of one header mean the same as one with commas (5.3)."""
    if not any(map(headers.__contains__, _NAMES)):
        return NO_CONDITIONS
    return Conditions(*(", ".join(headers.getall(name)) if name in headers else None for name in _NAMES))


def range_applies(if_range: str | None, selected: Selected) -> bool:
    """Whether a Range is to be looked at (13.1.5): without If-Range, or where that names just this content."""
    if if_range is None:
        return True
    if '"' in if_range:
        return if_range.strip() == selected.etag  # the strong comparison
    # Only the very second: an earlier or a later one is another content's.
    return selected.mtime_ns is not None and _parse_date(if_range) == selected.mtime_ns // _NS


def http_date(time_ns: int) -> str:
    """For Last-Modified: whole seconds."""
    return formatdate(time_ns // _NS, usegmt=True)


def _any_matches(header: str, selected: Selected | None, *, weakly: bool) -> bool:
    """Weakly: a proxy may have weakened our tag, and the content is still the same (8.8.3.2)."""
    if header.strip() == "*":
        return selected is not None
    if selected is None or not selected.etag:
        return False
    return any(tag == selected.etag and (weakly or not weak) for weak, tag in _ENTITY_TAG.findall(header))


def _not_after(mtime_ns: int | None, header: str | None) -> bool | None:
    """Whether the last change is not after the date; None where either is missing, or the date is none."""
    if mtime_ns is None or header is None:
        return None
    seconds = _parse_date(header)
    return None if seconds is None else mtime_ns // _NS <= seconds


def _parse_date(text: str) -> int | None:
    """Seconds since the epoch, or None: a date that is none is ignored (13.1.3)."""
    try:
        date = parsedate_to_datetime(text)
        return int((date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp())  # the oldest form names no zone
    except (ValueError, OverflowError):
        return None


def _describe(selected: Selected | None) -> str:
    if selected is None:
        return "nothing is there"
    return f"what is there has the ETag {selected.etag}" if selected.etag else "what is there has no ETag"
