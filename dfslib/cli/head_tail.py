"""Shared code of `dfs head` and `dfs tail`: arguments, headings and chunked reads."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import IO, Final

from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path
from dfslib.units import parse_size

CHUNK_BYTES: Final = 256 << 10
"""Size of one read from a datanode."""


def add_arguments(parser: argparse.ArgumentParser, which: str, signed: str) -> None:
    """Add the arguments of head or tail. `which` is "first" or "last"; `signed` is the help for signed counts."""
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+", help="file in DFS; - is standard input")
    group = parser.add_mutually_exclusive_group()
    group.add_argument(
        "-n", "--lines", metavar="N", type=count, default=("", 10), help=f"the {which} N lines (default: 10){signed}"
    )
    group.add_argument("-c", "--bytes", metavar="N", type=count, help=f"the {which} N bytes; 4K, 1M, ...{signed}")


def count(text: str) -> tuple[str, int]:
    """Parse a count such as `+20` or `4K` into (sign, number)."""
    sign = text[0] if text.startswith(("+", "-")) else ""
    try:
        return sign, parse_size(text.removeprefix(sign))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number such as 20, 4K or 1.5M") from None


def rewrite(words: list[str]) -> list[str]:
    """Rewrite `-5` as `--lines=5`, and attach the value in `-n -5` so that argparse does not read it as an option."""
    found: list[str] = []
    left = iter(words)
    for word in left:
        if word == "--":
            return [*found, word, *left]
        if word in ("-n", "-c", "--lines", "--bytes"):
            value = next(left, None)
            found.append(word if value is None else f"{word}={value}" if word.startswith("--") else word + value)
        elif word[:1] == "-" and word[1:].isdigit():
            found.append(f"--lines={word[1:]}")
        else:
            found.append(word)
    return found


class Headings:
    """Prints `==> /notes.txt <==` before each file's output if there are several files."""

    def __init__(self, invocation: Invocation, paths: Sequence[str]) -> None:
        self._invocation = invocation
        self._several = len(paths) > 1 and not invocation.quiet
        self._shown: str | None = None

    def show(self, path: str) -> None:
        """Print the heading for `path`, unless the previous output was from the same file."""
        if self._several and path != self._shown:
            name = "standard input" if path == "-" else self._invocation.name(path)
            self._invocation.line(("" if self._shown is None else "\n") + f"==> {name} <==")
            self._shown = path


@contextmanager
def opened(invocation: Invocation, path: str) -> Iterator[IO[bytes]]:
    """Open a DFS file, or a spooled copy of standard input for `-`, as a seekable binary file."""
    if path != "-":
        with invocation.namenode.open(path, "rb") as file:
            yield file
        return
    with tempfile.SpooledTemporaryFile(8 << 20) as file:
        for chunk in chunks(sys.stdin.buffer):
            file.write(chunk)
        file.seek(0)
        yield file


def chunks(file: IO[bytes], size: int | None = None) -> Iterator[bytes]:
    """Yield the rest of a file in chunks, up to `size` bytes in total."""
    read: Callable[[int], bytes] = getattr(file, "read1", file.read)
    while size is None or size > 0:
        chunk = read(CHUNK_BYTES if size is None else min(size, CHUNK_BYTES))
        if not chunk:
            return
        if size is not None:
            size -= len(chunk)
        yield chunk


def start_of_last_lines(file: IO[bytes], lines: int) -> int:
    """Return the offset of the last `lines` lines, reading backwards. The final line need not end in a newline."""
    end = position = file.seek(0, 2)
    while lines and position:
        start = (position - 1) // CHUNK_BYTES * CHUNK_BYTES
        file.seek(start)
        chunk = file.read(position - start)
        at = len(chunk) - 1 if position == end and chunk.endswith(b"\n") else len(chunk)
        while (at := chunk.rfind(b"\n", 0, at)) >= 0:
            lines -= 1
            if not lines:
                return start + at + 1
        position = start
    return position
