"""Filters the paths of a tree by `--include` and `--exclude` rules, in command-line order. Does no I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from dfslib.client import patterns
from dfslib.client.trees.sides import above


class Rule(NamedTuple):
    """One `--include` (if `included`) or `--exclude` option. `Selection` describes the pattern syntax."""

    pattern: str
    included: bool


class Selection:
    """A path filter. The first rule that matches a path or one of its ancestors decides.

    A path that matches no rule is included, unless the last rule is an include.

    A pattern without a slash matches a name at any depth, and one with a slash matches a path from the root. `*` does
    not match a slash, but `**` does. A pattern with a trailing slash matches only directories, with their contents.
    """

    def __init__(self, rules: Sequence[Rule] = ()) -> None:
        self._rules = [(_compiled(rule.pattern), rule) for rule in rules]
        self._rest = not rules or not rules[-1].included
        self._any_included = any(rule.included for rule in rules)

    def takes(self, path: str, *, is_directory: bool) -> bool:
        """Whether the rules include a path, which is relative to the tree's root."""
        folders = [f"{folder}/" for folder in above(path)]
        candidates = [path + "/" * is_directory, *folders]
        for pattern, rule in self._rules:
            if any(pattern.fullmatch(candidate) for candidate in candidates):
                return rule.included
        return self._rest

    def enters(self, path: str) -> bool:
        """Whether a walk must enter a directory, because the rules may include something below it."""
        return self._any_included or self.takes(path, is_directory=True)


def _compiled(pattern: str) -> re.Pattern[str]:
    """Compile a pattern to a regular expression. Directory paths must end in a slash when matched against it."""
    anchored = "/" in pattern.rstrip("/")
    end = "/" if pattern.endswith("/") else "/?"
    text = patterns.for_paths(pattern.strip("/"))
    if text.endswith("/.*"):
        text = text[:-1] + "+"  # matches the directory's contents, not the directory itself
    return re.compile(("" if anchored else "(?:.*/)?") + text + end, re.DOTALL)
