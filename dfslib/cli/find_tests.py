"""The tests of `dfs find`. Each function builds a predicate from the test's argument. No I/O."""

from __future__ import annotations

import argparse
import math
import re
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dfslib.client import patterns
from dfslib.client.walking import Found
from dfslib.units import parse_size

Test = Callable[[Found], bool]

_TYPES: Final = {
    "f": "file", "d": "directory", "l": "symlink", "p": "fifo", "s": "socket", "b": "block", "c": "character",
}  # fmt: skip
_UNITS: Final = {"c": 1, "w": 2, "b": 512, "": 512, "k": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_NUMBER: Final = re.compile(r"([+-]?)([0-9]{1,18})([a-zA-Z]?)")


def name(pattern: str) -> Test:
    """Match the last path component against a glob. Wildcards also match a leading dot."""
    match = patterns.for_text(pattern).match
    return lambda found: match(found.name) is not None


def name_in_any_case(pattern: str) -> Test:
    match = patterns.for_text(pattern, ignore_case=True).match
    return lambda found: match(found.name) is not None


def path(pattern: str) -> Test:
    """Match the whole path against a glob. `*` also matches slashes."""
    match = patterns.for_text(pattern).match
    return lambda found: match(found.path) is not None


def file_type(letters: str) -> Test:
    """Match any of the comma-separated file types in `letters`: f, d, l, p, s, b or c."""
    types = [_TYPES.get(letter) for letter in letters.split(",")]
    if None in types:
        raise argparse.ArgumentTypeError(f"{letters!r} is not one of f (file), d (directory), l (link), p, s, b, c")
    return lambda found: found.info.type in types


def size(text: str) -> Test:
    """Match by file size.

    As in find(1), the size is rounded up to the unit, so -1M matches only empty files. A size that find(1) does not
    accept, such as 1.5G or 10MiB, is compared in bytes.
    """
    exact = text
    if not text.lstrip("+-").rstrip("".join(_UNITS)).isdigit():
        sign = text[0] if text.startswith(("+", "-")) else ""
        with suppress(ValueError):  # refused below
            exact = f"{sign}{parse_size(text.removeprefix(sign))}c"
    compare, unit = _number(exact, _UNITS, "a size such as +10M, -4k, +1.5G or 0")
    return lambda found: compare(-(-found.info.size // unit))


def days_old(text: str) -> Test:
    """Match by whole days since the last modification: +0 means at least one day old."""
    return _age(text, 86400)


def minutes_old(text: str) -> Test:
    return _age(text, 60)


def _age(text: str, unit_s: int) -> Test:
    compare, _ = _number(text, {"": 1}, "a number such as +7, -1 or 0")
    now_s = time.time()
    return lambda found: compare(math.floor((now_s - found.info.mtime) / unit_s))


def _number(text: str, units: dict[str, int], expected: str) -> tuple[Callable[[int], bool], int]:
    """Parse `N`, `+N` (more than N) or `-N` (less than N). Return the comparison and the size of the unit."""
    match = _NUMBER.fullmatch(text)
    if match is None or match[3] not in units:
        raise argparse.ArgumentTypeError(f"{text!r} is not {expected}")
    number = int(match[2])
    compare: dict[str, Callable[[int], bool]] = {
        "+": lambda value: value > number,
        "-": lambda value: value < number,
        "": lambda value: value == number,
    }
    return compare[match[1]], units[match[3]]
