r"""The pattern dialect of commands, `find` and `--exclude`, which is the shell's. No I/O.

`*` matches any characters, and `?` one. `[a-c]` matches one of those, and `[!a]` or `[^a]` any other. A backslash makes
the next `*`, `?`, `[` or backslash literal. In a path, `**` matches any number of directories.

Python's `glob`, pathlib and fsspec give `^` and the backslash no meaning, and `glob.escape` relies on that.
"""

from __future__ import annotations

import fnmatch
import re
from typing import Final

_TOKEN: Final = r"(\\[*?[\\]|\*\*/|\*\*|[*?]|\[[!^]?+\]?+[^\]]*\])"
_IN_PATHS: Final = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


def has_wildcards(text: str, *, brackets: bool = True) -> bool:
    """Whether `text` is a pattern. Without `brackets`, a `[` alone does not make it one."""
    return "*" in text or "?" in text or (brackets and "[" in text)


def for_text(pattern: str, *, ignore_case: bool = False) -> re.Pattern[str]:
    """Compile a pattern in which a slash is an ordinary character, as for a single name."""
    text = re.sub(_TOKEN, lambda token: _for_fnmatch(token[0]), pattern)
    return re.compile(fnmatch.translate(text), re.IGNORECASE if ignore_case else 0)


def for_paths(pattern: str) -> str:
    """Translate a pattern to a regular expression in which only `**` matches a slash."""
    parts = re.split(_TOKEN, pattern)
    return "".join(_for_paths(part) if index % 2 else re.escape(part) for index, part in enumerate(parts))


def _for_fnmatch(token: str) -> str:
    if token.startswith("\\"):
        return f"[{token[1]}]"
    return "[!" + token[2:] if token.startswith("[^") else token


def _for_paths(token: str) -> str:
    return _IN_PATHS.get(token) or "(?!/)" + fnmatch.translate(_for_fnmatch(token))[:-2]  # without its end anchor
