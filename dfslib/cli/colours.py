"""Colour file names by type, as ls does with `LS_COLORS` (dircolors(1)). No I/O."""

from __future__ import annotations

import argparse
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from dfslib.client.results import FileInfo

_DEFAULT_COLOURS: Final = (
    "di=01;34:ln=01;36:pi=33:so=01;35:bd=01;33:cd=01;33:su=37;41:sg=30;43:tw=30;42:ow=34;42:st=37;44:ex=01;32"
)
"""The default colours of ls. `LS_COLORS` overrides them."""
_KINDS: Final = {"symlink": "ln", "fifo": "pi", "socket": "so", "block": "bd", "character": "cd"}


def add_colour(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--color", metavar="WHEN", choices=("auto", "always", "never"), default="auto",
        help="colour names: always, never, or auto (on a terminal, unless NO_COLOR is set)",
    )  # fmt: skip


def rewrite(words: list[str]) -> list[str]:
    """Expand a bare `--color` to `--color=always`, so that the next word stays a path."""
    end = words.index("--") if "--" in words else len(words)
    return ["--color=always" if word == "--color" else word for word in words[:end]] + words[end:]


class Colours:
    """Adds ANSI colours to file names, if colour is enabled."""

    def __init__(self, when: str, on_terminal: bool, env: Mapping[str, str] = os.environ) -> None:
        auto = on_terminal and not env.get("NO_COLOR") and env.get("TERM") != "dumb"
        self._kinds: dict[str, str] = {}
        self._suffixes: dict[str, str] = {}
        if when == "always" or (when == "auto" and auto):
            for item in f"{_DEFAULT_COLOURS}:{env.get('LS_COLORS', '')}".split(":"):
                key, _, code = item.partition("=")
                if code and set(code) <= set("0123456789;"):
                    (self._suffixes if key.startswith("*") else self._kinds)[key.lstrip("*")] = code

    def paint(self, text: str, info: FileInfo, name: str = "") -> str:
        """Return `text` in the colour for a file with attributes `info` and name `name` (default: `text`)."""
        code = self._code(info, name or text) if self._kinds else ""
        return f"\033[{code}m{text}\033[0m" if code.strip("0;") else text

    def _code(self, info: FileInfo, name: str) -> str:
        if info.type in _KINDS:
            return self._kinds.get(_KINDS[info.type], "")
        if info.is_dir:
            special = {0o1002: "tw", 0o0002: "ow", 0o1000: "st"}.get(info.mode & 0o1002, "di")
        else:
            special = "su" if info.mode & 0o4000 else "sg" if info.mode & 0o2000 else "ex" if info.mode & 0o111 else ""
        for kind in (special, "di") if info.is_dir else (special,):
            if self._kinds.get(kind, "").strip("0;"):  # otherwise fall back to the suffix's colour
                return self._kinds[kind]
        found = [suffix for suffix in self._suffixes if name.endswith(suffix)]
        return self._suffixes[max(found, key=len)] if found else self._kinds.get("fi", "")
