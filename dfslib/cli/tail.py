"""`dfs tail`: print the end of files and, with -f, follow them."""

from __future__ import annotations

import argparse
import errno
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.head_tail import Headings, add_arguments, chunks, opened, rewrite, start_of_last_lines
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_read

_POLL_S: Final = 0.5
_KNOWN_BYTES: Final = 4096
"""Bytes of previous output that are compared on each poll, to distinguish an append from a replacement."""
_CHANGES_MAX: Final = 10
"""Limit on consecutive retries when the file changes before any of it could be read."""


def _configure(parser: argparse.ArgumentParser) -> None:
    add_arguments(parser, "last", "; +N: start at the Nth")
    parser.add_argument(
        "-f",
        "-F",
        "--follow",
        action="store_true",
        help="keep printing appended data, and reopen the file if it is replaced",
    )


class _Tail:
    """A file being printed, and the position reached in it."""

    def __init__(self, invocation: Invocation, path: str, headings: Headings) -> None:
        self.path = path
        self._invocation = invocation
        self._headings = headings
        self._position = 0
        self._known = b""
        """The last bytes before `_position`."""
        self._etag = ""
        self._ino = 0
        self._missing = False
        self._shown = 0

    def show_end(self, sign: str, count: int, *, in_bytes: bool) -> None:
        """Print the end of the file, retrying if it changes during the read. Raises OSError."""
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
            for chunk in chunks(file):
                self._show(chunk)

    def poll(self) -> None:
        """Print the data added since the last call. Raises OSError."""
        try:
            before = self._etag, self._ino
            size = self.refresh()
            if self._missing:
                self._missing = False
                self._start_over("has reappeared")
            elif self._etag == before[0]:
                return
            elif self._ino != before[1] or size < self._position:
                self._start_over("was replaced")
            self._read_on()
        except FileNotFoundError:
            if not self._missing:
                self._missing = True
                self._report("was removed; waiting for it to reappear")
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
            self._etag = ""  # it changed during the read; the next poll continues from here

    def refresh(self) -> int:
        """Record the file's current ETag and inode, and return its size."""
        info = self._invocation.namenode.stat(self.path)
        self._etag, self._ino = info.etag, info.ino
        return info.size

    def _read_on(self) -> None:
        with opened(self._invocation, self.path) as file:
            file.seek(self._position - len(self._known))
            if file.read(len(self._known)) != self._known:
                self._start_over("was replaced")
                file.seek(0)
            for chunk in chunks(file):
                self._show(chunk)

    def _start_over(self, why: str) -> None:
        self._position, self._known = 0, b""
        self._report(why)

    def _show(self, chunk: bytes) -> None:
        self._headings.show(self.path)
        self._invocation.write(chunk)
        self._position += len(chunk)
        self._shown += len(chunk)
        self._known = (self._known + chunk[-_KNOWN_BYTES:])[-_KNOWN_BYTES:]

    def _report(self, what: str) -> None:
        self._invocation.write_error(f"dfs: {self._invocation.name(self.path)} {what}")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    paths = expand_for_read(invocation, args.paths)
    headings = Headings(invocation, paths)
    sign, count = args.lines if args.bytes is None else args.bytes
    followed = []
    for path in paths:
        with invocation.reporting():
            tail = _Tail(invocation, path, headings)
            follows = args.follow and path != "-"
            if follows:
                tail.refresh()
            tail.show_end(sign, count, in_bytes=args.bytes is not None)
            if follows:
                followed.append(tail)
    while followed:
        invocation.flush()
        invocation.pause(_POLL_S)
        for tail in tuple(followed):
            with invocation.reporting():
                tail.poll()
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
