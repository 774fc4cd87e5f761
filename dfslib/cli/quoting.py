"""Quote file names for a terminal as GNU ls does, so that they can be pasted into a shell."""

from __future__ import annotations

import itertools
import os
import string
from typing import Final

_PLAIN: Final = frozenset(string.ascii_letters + string.digits + "%+,-./:@_{}]~#")
_ESCAPES: Final = {7: "\\a", 8: "\\b", 9: "\\t", 10: "\\n", 11: "\\v", 12: "\\f", 13: "\\r"}


def is_printable(name: str) -> bool:
    """Return whether a terminal shows `name` unchanged and on one line."""
    return name.isprintable()


def on_one_line(text: str) -> str:
    """Return `text`, quoted if it contains unprintable characters."""
    return text if is_printable(text) else quote(text)


def quote(name: str) -> str:
    """Quote a file name if a shell or a terminal needs that: 'a b', 'a'$'\\n''b', "it's"."""
    plain = all(c in _PLAIN or (ord(c) > 127 and c.isprintable()) for c in name)
    if plain and name not in ("", "{", "}") and name[0] not in "~#":
        return name
    if not is_printable(name):
        return _quote_unprintable(name)
    if "'" in name and not set(name) & set('"$`\\!'):
        return f'"{name}"'
    return "'" + name.replace("'", "'\\''") + "'"


def _quote_unprintable(name: str) -> str:
    """Quote a name, with printable runs in '...' and the bytes of all other characters escaped in $'...'."""
    runs = []
    for printable, run in itertools.groupby(name, str.isprintable):
        if printable:
            runs.append("'" + "".join(run).replace("'", "'\\''") + "'")
        else:
            text = "".join(_ESCAPES.get(byte) or f"\\{byte:03o}" for byte in os.fsencode("".join(run)))
            runs.append(("" if runs else "''") + f"$'{text}'")
    return "".join(runs)
