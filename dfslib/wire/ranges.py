"""Parses the `Range` request header for byte ranges (RFC 9110, 14.2)."""

from __future__ import annotations

import re
from itertools import pairwise
from typing import Final, NamedTuple

from dfslib.errors import RangeNotSatisfiable

RANGES_MAX: Final = 100
"""The most ranges in one request. A client that requests more is broken or hostile, and gets the whole file (14.2)."""
_SPEC: Final = re.compile(r"(\d*)\s*-\s*(\d*)", re.ASCII)
_LAST: Final = re.compile(r"-\s*0*[1-9]\d*", re.ASCII)
_ENDLESS: Final = 1 << 64
"""Past the end of any file."""
_DIGITS_MAX: Final = 19


class ByteRange(NamedTuple):
    """A non-empty range [start, end) of a body."""

    start: int
    end: int


def parse_ranges(header: str | None, size: int) -> list[ByteRange] | None:
    """Return the requested ranges of a body of `size` bytes, or None to send the whole body.

    Ranges keep their order, and those outside the body are dropped. If any overlap, they are sorted and merged so that
    no byte is sent twice. The header is ignored if it has another unit or more than RANGES_MAX ranges. Raises
    RangeNotSatisfiable if a range is malformed or none is inside the body.
    """
    unit, _, specs = (header or "").partition("=")
    if unit.strip().lower() != "bytes":
        return None
    parts = [part.strip() for part in specs.split(",")]
    asked = [part for part in parts if part] or [""]  # empty list elements are ignored (5.6.1)
    if len(asked) > RANGES_MAX:
        return None
    found = [one for one in (_parse_spec(part, size) for part in asked) if one is not None]
    if not found:
        if size == 0 and any(_LAST.fullmatch(part) for part in asked):
            return None  # a suffix of an empty body is the whole body, which Content-Range cannot express
        raise RangeNotSatisfiable(f"the range {header!r:.200} is outside the file's {size} bytes")
    return _joined(found)


def _parse_spec(spec: str, size: int) -> ByteRange | None:
    """Parse one range. Return None if it is outside the body."""
    match = _SPEC.fullmatch(spec)
    if not match or not (match[1] or match[2]):
        raise RangeNotSatisfiable(f"{spec!r:.200} is not a range of bytes")
    if not match[1]:
        start, end = max(0, size - _number(match[2])), size
    else:
        start = _number(match[1])
        last = _number(match[2]) if match[2] else _ENDLESS
        if last < start:
            raise RangeNotSatisfiable(f"the byte range {spec!r:.200} ends before it starts")
        end = min(size, last + 1)
    return ByteRange(start, end) if start < end else None


def _number(digits: str) -> int:
    """Parse a number of any length, clamping one that is past the end of any file."""
    digits = digits.lstrip("0")
    return int(digits or "0") if len(digits) <= _DIGITS_MAX else _ENDLESS


def _joined(ranges: list[ByteRange]) -> list[ByteRange]:
    in_order = sorted(ranges)
    if all(one.end <= following.start for one, following in pairwise(in_order)):
        return ranges
    joined = in_order[:1]
    for one in in_order[1:]:
        if one.start <= joined[-1].end:
            joined[-1] = ByteRange(joined[-1].start, max(joined[-1].end, one.end))
        else:
            joined.append(one)
    return joined
