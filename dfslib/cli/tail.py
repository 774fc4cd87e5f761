"""`dfs tail`: the end of files, and with -f what comes after it."""

from __future__ import annotations

import argparse
import errno
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.parts import Headings, add_arguments, opened, pieces, rewrite, start_of_last_lines
from dfslib.cli.paths import existing

_LOOK_EVERY_S: Final = 0.5
_KNOWN_BYTES: Final = 4096
"""Of what was shown last: where they stand before what is new, the file was appended to, and not replaced."""
_CHANGES_MAX: Final = 10
"""How often a file may change in a row before anything of it was read."""


def _configure(parser: argparse.ArgumentParser) -> None:
    add_arguments(parser, "last", "; +N: from the Nth on")
    parser.add_argument(
        "-f",
        "-F",
        "--follow",
        action="store_true",
        help="go on with what is added, and with a file that takes its name",
    )


class _Tail:
    """One file, and how far it was shown."""

    def __init__(self, invocation: Invocation, path: str, headings: Headings) -> None:
        self.path = path
        self._invocation = invocation
        self._headings = headings
        self._position = 0
        self._known = b""
        """What stands before `_position`, the end of it."""
        self._etag = ""
        self._ino = 0
        self._missing = False
        self._shown = 0

    def show_end(self, sign: str, count: int, *, in_bytes: bool) -> None:
        """Show the end, also of a file that is written to all the time. Raises OSError."""
        failures = 0
        while True:
            before = self._shown
            try:
                if before:
                    self._read_on()
                else:
                    self._begin(sign, count, in_bytes=in_bytes)
                return
            except OSError as error:
                failures = failures + 1 if before == self._shown else 0
                if error.errno != errno.ESTALE or failures > _CHANGES_MAX:
                    raise

    def _begin(self, sign: str, count: int, *, in_bytes: bool) -> None:
        self._position = 0
        with opened(self._invocation, self.path) as file:
            if sign == "+" and in_bytes:
                self._position = max(0, count - 1)
            elif in_bytes:
                self._position = max(0, file.seek(0, 2) - count)
            elif sign == "+":
                for _ in range(count - 1):
                    self._position += len(file.readline())
            else:
                self._position = start_of_last_lines(file, count)
            before = min(self._position, _KNOWN_BYTES)
            file.seek(self._position - before)
            self._known = file.read(before)
            self._headings.show(self.path)
            for piece in pieces(file):
                self._show(piece)

    def go_on(self) -> None:
        """Show what is new. Raises OSError."""
        try:
            before = self._etag, self._ino
            size = self.notice()
            if self._missing:
                self._missing = False
                self._start_over("is there again")
            elif self._etag == before[0]:
                return
            elif self._ino != before[1] or size < self._position:
                self._start_over("was replaced")
            self._read_on()
        except FileNotFoundError:
            if not self._missing:
                self._missing = True
                self._tell("has gone; waiting for another one")
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
            self._etag = ""  # it changed meanwhile: the next look goes on from here

    def notice(self) -> int:
        """Remember which content the file has now; its size."""
        info = self._invocation.namenode.stat(self.path)
        self._etag, self._ino = info.etag, info.ino
        return info.size

    def _read_on(self) -> None:
        with opened(self._invocation, self.path) as file:
            file.seek(self._position - len(self._known))
            if file.read(len(self._known)) != self._known:
                self._start_over("was replaced")
                file.seek(0)
            for piece in pieces(file):
                self._show(piece)

    def _start_over(self, why: str) -> None:
        self._position, self._known = 0, b""
        self._tell(why)

    def _show(self, piece: bytes) -> None:
        self._headings.show(self.path)
        self._invocation.write(piece)
        self._position += len(piece)
        self._shown += len(piece)
        self._known = (self._known + piece[-_KNOWN_BYTES:])[-_KNOWN_BYTES:]

    def _tell(self, what: str) -> None:
        self._invocation.write_error(f"dfs: {self._invocation.name(self.path)} {what}")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    paths = existing(invocation, args.paths)
    headings = Headings(invocation, paths)
    sign, count = args.lines if args.bytes is None else args.bytes
    followed = []
    for path in paths:
        with invocation.reporting():
            tail = _Tail(invocation, path, headings)
            follows = args.follow and path != "-"
            if follows:
                tail.notice()
            tail.show_end(sign, count, in_bytes=args.bytes is not None)
            if follows:
                followed.append(tail)
    while followed:
        invocation.flush()
        invocation.pause(_LOOK_EVERY_S)
        for tail in tuple(followed):
            with invocation.reporting():
                tail.go_on()
                continue
            followed.remove(tail)


COMMAND = Command(
    examples="""\
  dfs tail /logs/today
  dfs tail -n 100 -f /logs/today
  dfs tail -n +2 /data/a.csv                without its first line""",
    configure=_configure,
    run=_run,
    rewrite=rewrite,
)
