"""Keeps tokens out of logs, wherever a client has put them: in a query, a path, a header or a malformed request."""

from __future__ import annotations

import logging
import re
from typing import Final


def _or_encoded(text: str) -> str:
    """Return a pattern for `text` in which each character may be percent-encoded, also repeatedly."""
    return "".join(f"(?:{re.escape(character)}|%(?:25)*{ord(character):02x})" for character in text)


_CHARACTER: Final = r"(?>[\w-]|%(?:25)*[0-9a-f]{2})"
"""Atomic, because `%2525` has two readings and backtracking over them would take exponential time."""
_SECRETS: Final = re.compile(
    # A token, of which the id stays. A truncated one differs from a name such as dfs_20270108_backup_of_the_database
    # by its capitals, and fewer than 20 characters leave 144 bits unknown.
    rf"({_or_encoded('dfs_')}{_CHARACTER}{{8}}{_or_encoded('_')})"
    rf"(?:{_CHARACTER}{{43,}}|(?={_CHARACTER}{{0,42}}(?-i:[A-Z])){_CHARACTER}{{20,}})"
    # A share link, which has the format of a token. In its URL, a damaged one is recognized too.
    r"""|(/s/dfs_(?:[0-9a-f]{8}_)?)[^/\s'"\\]{20,}"""
    # A token made from the root key.
    rf"|({_or_encoded('root_')}[0-9a-f]{{1,12}}{_or_encoded('.')}){_CHARACTER}{{12,}}"
    r"""|([?&](?:access_token|token|code|password)=)[^&\s'"\\]+"""
    r"|((?:Bearer|Basic)(?: |%20|\+))[\w+/=%.-]{20,}",
    re.ASCII | re.IGNORECASE,
)


def redacted(text: str) -> str:
    """Replace the secret part of each credential with `...`. JSON stays valid."""
    return _SECRETS.sub(lambda found: f"{found[found.lastindex or 0]}...", text)


class RedactingFormatter(logging.Formatter):
    """Redacts the finished line, so that tracebacks and the messages of libraries are covered too."""

    def format(self, record: logging.LogRecord) -> str:
        return redacted(super().format(record))
