"""Parse a moment in the past as people type it, such as `2 hours ago`, `yesterday` or `2027-01-09 14:30`."""

from __future__ import annotations

import argparse
import contextlib
import re
import time
from datetime import date, datetime, timedelta
from typing import Final

from dfslib.units import parse_duration

_FORMS: Final = "'2 hours ago', 90m, yesterday, 'yesterday 14:30', '2027-01-09 14:30' or 2027-01-09T14:30+01:00"
_UNITS: Final = {"second": "s", "sec": "s", "minute": "m", "min": "m", "hour": "h", "hr": "h", "day": "d", "week": "w"}
_UNIT_WORD: Final = re.compile(rf"({'|'.join(_UNITS)})s?\b")
_CLOCK: Final = r"\d\d?:\d\d(?::\d\d(?:\.\d+)?)?"
_DAY_AND_CLOCK: Final = re.compile(rf"(?:(today|yesterday|\d{{4}}-\d\d-\d\d)(?:t| | at ))?({_CLOCK})", re.ASCII)
_DAY_S: Final = 86400


def moment(text: str) -> float:
    """Parse an argument that names a moment in the past into seconds since the epoch."""
    try:
        return parse_moment(text, time.time())
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r} {error}") from None


def parse_moment(text: str, now_s: float) -> float:
    """Return the time that `text` names. Raises ValueError if it is unclear, ambiguous or in the future."""
    words = " ".join(text.lower().split())
    if words in ("now", "yesterday"):
        return now_s - _DAY_S * (words == "yesterday")
    if re.fullmatch(r"[\d.]+( ago)?", words):
        raise ValueError(f"is ambiguous: add a unit, as in 90m, or use a form such as {_FORMS}")
    if re.fullmatch(r"today|\d{4}-\d\d-\d\d", words):
        raise ValueError(f"is ambiguous: add the time of day, as in '{words} 00:00' or '{words} 23:59'")
    if re.match(r"\d+[/.]\d+[/.]\d+|\d\d?-\d\d?-\d+", words):
        raise ValueError("is ambiguous: write the date as year-month-day, as in '2027-01-09 14:30'")
    if re.search(r"\dM\b", text):
        raise ValueError("is ambiguous: write m for minutes, or give months in days, as in 30d")
    if found := _DAY_AND_CLOCK.fullmatch(words):
        at_s = _local(found[1] or "today", found[2], now_s)
    elif re.match(r"\d{4}-?\d\d-?\d\d[t ]", words):
        at_s = _with_zone(words)
    else:
        at_s = now_s - age_s(words)
    if at_s > now_s:
        raise ValueError("is in the future")
    if at_s < 0:
        raise ValueError("is before 1970")
    return at_s


def age_s(words: str) -> float:
    """Parse a lowercase duration with a unit, such as `7d` or `2 hours`. Raises ValueError."""
    compact = _UNIT_WORD.sub(lambda unit: _UNITS[unit[1]], re.sub(r"^an? ", "1", words.removesuffix(" ago")))
    compact = re.sub(r"(?<=[a-z]) | (?=[a-z])", "", compact)
    with contextlib.suppress(ValueError):
        if compact[-1:].isalpha():
            return parse_duration(compact)
    raise ValueError(f"is not a time such as {_FORMS}")


def _with_zone(words: str) -> float:
    with contextlib.suppress(ValueError):
        found = datetime.fromisoformat(re.sub(r" ?(utc|z)$", "Z", words).upper())
        if found.tzinfo is not None:
            return found.timestamp()
    raise ValueError(f"is not a time such as {_FORMS}")


def _local(day: str, clock: str, now_s: float) -> float:
    """Return a local time. Raises ValueError if a change of the clocks skipped or repeated it."""
    if day in ("today", "yesterday"):
        day = str(date(*time.localtime(now_s)[:3]) - timedelta(days=day == "yesterday"))
    try:
        local = datetime.fromisoformat(f"{day}T{'0' * (clock.index(':') == 1)}{clock}")
        first_s, second_s = local.timestamp(), local.replace(fold=1).timestamp()
    except (ValueError, OverflowError) as error:
        raise ValueError(f"is not a valid time: {error}") from None
    if first_s != second_s:
        what = "is ambiguous, because it occurred twice" if first_s < second_s else "did not occur"
        raise ValueError(f"{what} when the clocks changed: add the zone, as in {local.isoformat()}+01:00")
    return first_s
