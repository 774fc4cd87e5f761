"""Parse chmod(1) modes: octal such as 755, or symbolic such as u+x,go-w,a=rX. No I/O."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable
from typing import Final

from dfslib.cli.arguments import octal_mode

Change = Callable[[int, bool, int], int]
"""Computes new permission bits from (old bits, is a directory, umask)."""

_CLAUSE: Final = re.compile(r"([ugoa]*)((?:[-+=](?:[rwxXst]*|[ugo]))+)")
_STEP: Final = re.compile(r"([-+=])([rwxXst]*|[ugo])(?=[-+=]|$)")
_CLASS_MASKS: Final = {"u": 0o4700, "g": 0o2070, "o": 0o1007, "a": 0o7777}
_BITS: Final = {"r": 0o444, "w": 0o222, "x": 0o111, "s": 0o6000, "t": 0o1000}
_SHIFT: Final = {"u": 6, "g": 3, "o": 0}


def mode_change(text: str) -> Change:
    """Parse a mode argument into a function that applies it. Raises ArgumentTypeError."""
    text = text.strip()
    if text.isdigit():
        mode = octal_mode(text)
        # as in GNU chmod, directories keep setuid and setgid unless the mode has five digits
        kept = 0o6000 if len(text) < 5 else 0
        return lambda old, is_directory, _umask: mode | (old & kept if is_directory else 0)
    clauses = [_CLAUSE.fullmatch(clause) for clause in text.split(",")]
    if None in clauses:
        raise argparse.ArgumentTypeError(
            f"{text!r} is neither an octal mode such as 755 nor a symbolic mode such as u+x,go-w"
        )
    found = [(clause[1], _STEP.findall(clause[2])) for clause in clauses if clause is not None]

    def change(mode: int, is_directory: bool, umask: int) -> int:
        for classes, steps in found:
            # Without u, g, o or a, the clause applies to all classes, except for the bits in the umask.
            reach = (
                sum({_CLASS_MASKS[letter] for letter in classes if letter != "a"})
                if classes and "a" not in classes
                else 0o7777
            )
            for sign, letters in steps:
                bits = _bits(letters, mode, is_directory) & reach & (0o7777 if classes else ~umask)
                if sign == "=":  # directories keep setuid and setgid unless the clause has an s
                    mode &= ~reach | (0o6000 if is_directory and "s" not in letters else 0)
                mode = mode & ~bits if sign == "-" else mode | bits
        return mode

    return change


def _bits(letters: str, mode: int, is_directory: bool) -> int:
    if letters in _SHIFT:  # copy the bits of another class, as in g=u
        three = mode >> _SHIFT[letters] & 7
        return three * 0o111
    bits = sum({_BITS[letter] for letter in letters if letter != "X"})
    return bits | 0o111 if "X" in letters and (is_directory or mode & 0o111) else bits
