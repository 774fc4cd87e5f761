"""Matches text against patterns in which `*` stands for any text and `?` for any character."""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Iterable

from dfslib.errors import MalformedPolicy


class Patterns:
    """A list of patterns. Most have no wildcard or only a final `*`, and need no regular expression."""

    def __init__(self, patterns: Iterable[str]) -> None:
        exact, prefixes, others = set(), [], []
        for pattern in patterns:
            stem = without_variables(pattern).rstrip("*")
            if "*" in stem or "?" in stem:
                others.append(fnmatch.translate(pattern.replace("[", "[[]")))  # it does not backtrack
            elif stem == pattern:
                exact.add(pattern)
            else:
                prefixes.append(stem)
        self._exact = frozenset(exact)
        self._prefixes = tuple(prefixes)
        self._others = re.compile("|".join(others)) if others else None

    def match(self, text: str) -> bool:
        if text in self._exact or text.startswith(self._prefixes):
            return True
        return self._others is not None and self._others.match(text) is not None


def without_variables(text: str) -> str:
    """Return `text`. Raises MalformedPolicy if S3 would substitute a variable in it."""
    if "${" in text:
        raise MalformedPolicy(f"DFS does not support policy variables: write out the value in {text!r:.100}")
    return text
