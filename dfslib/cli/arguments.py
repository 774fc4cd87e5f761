"""Types of command-line arguments, with messages that say what is expected."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

from dfslib.units import parse_duration, parse_rate

T = TypeVar("T")

_RANGE: Final = re.compile(r"(\d{0,18})-(\d{0,18})", re.ASCII)
_RATE_MIN: Final = 16 << 10
"""With less a piece would take longer than a server waits for the next byte."""
_PERIOD_MAX_S: Final = 100 * 366 * 86400


def whole_number(least: int, most: int) -> Callable[[str], int]:
    """A number of digits from `least` to `most`."""

    def parse(text: str) -> int:
        if not text.isascii() or not text.isdigit() or len(text) > 20 or not least <= int(text) <= most:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from {least} to {most}")
        return int(text)

    return parse


def byte_range(text: str) -> tuple[int, int | None]:
    """`A-B`, both counted from 0 and included, `A-` to the end, or `-N`, the last N, as curl has it. As the start and
    the end of a slice."""
    found = _RANGE.fullmatch(text)
    first, last = found.groups() if found else ("", "")
    if not (first or last) or (first and last and int(first) > int(last)):
        raise argparse.ArgumentTypeError(f"{text!r} is no range of bytes such as 0-99, 100- or -10")
    if not first:
        return (-int(last), None) if int(last) else (0, 0)
    return int(first), int(last) + 1 if last else None


def parsed(parse: Callable[[str], T], text: str) -> T:
    """Call a parser of dfslib.units, and report its ValueError through argparse."""
    try:
        return parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r} {error}") from None


def rate(text: str) -> int:
    """Bytes per second, such as 512K, 10M or 1.5G."""
    if (value := parsed(parse_rate, text)) < _RATE_MIN:
        raise argparse.ArgumentTypeError(f"{text!r} must be at least 16K, in bytes per second")
    return value


def seconds(text: str) -> float:
    """A positive duration."""
    if not 0 < (value := parsed(parse_duration, text)) < 1e9:
        raise argparse.ArgumentTypeError(f"{text!r} must be more than 0 seconds and less than 31 years")
    return value


def period(text: str) -> int:
    """A lifetime such as 30d or 1.5h, in whole seconds. It needs a unit, because `30` could mean days."""
    value = parsed(parse_duration, text)
    if not 1 <= value <= _PERIOD_MAX_S or not text.strip()[-1].isalpha():
        raise argparse.ArgumentTypeError(f"{text!r} must be from 1s to 100 years, with a unit as in 30d, 12h or 90s")
    return round(value)


def octal_mode(text: str) -> int:
    """Permission bits, such as 755."""
    if not text or len(text) > 5 or not set(text) <= set("01234567") or int(text, 8) > 0o7777:
        raise argparse.ArgumentTypeError(f"{text!r} is not an octal mode such as 755")
    return int(text, 8)


def nonempty(text: str) -> str:
    """A path or a name. `"$FOLDER/"` without FOLDER would be another place, and `rm -f ""` a success."""
    if not text:
        raise argparse.ArgumentTypeError("it is empty")
    return text


def local_name(text: str) -> str:
    """A local file as it was written; `-` stands for standard input or output."""
    return nonempty(text)


def local_path(text: str) -> Path:
    """An empty one would be the working directory."""
    return Path(nonempty(text))
