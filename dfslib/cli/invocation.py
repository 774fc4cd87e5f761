"""The context of a running command: the namenode client, standard output and one-line error reports."""

from __future__ import annotations

import contextlib
import errno
import os
import select
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from dfslib.cli.quoting import is_printable, quote
from dfslib.client.special_files import write_all
from dfslib.errors import is_fatal

if TYPE_CHECKING:
    from dfslib.client.namenode import HttpNameNode
    from dfslib.client.walking import Walker
    from dfslib.runtime.shown_token import TokenSource

_CONNECT_TIMEOUT_S: Final = 5.0
_QUIET_WAIT_S: Final = 1.0
"""Retries that succeed within this time are not reported."""


class UsageError(Exception):
    """The command line is invalid. The command prints the message and exits with status 2."""


class OutputFailed(Exception):
    """Writing to standard output failed.

    It is not an OSError, because commands report an OSError and continue with the next file.
    """

    def __init__(self, error: OSError) -> None:
        super().__init__(str(error))
        self.error = error


def describe(error: OSError | ValueError) -> str:
    """Format an error as one line, such as `PATH: No such file or directory`."""
    if not isinstance(error, OSError) or error.strerror is None:
        return str(error)
    names = [os.fsdecode(name) for name in (error.filename, error.filename2) if isinstance(name, (str, bytes))]
    shown = " -> ".join(name if name and is_printable(name) else quote(name) for name in names)
    return f"{shown}: {error.strerror}" if shown else error.strerror


class Invocation:
    """One run of a command. Reporting an error sets `failed`."""

    def __init__(
        self,
        url: str,
        timeout_s: float = 30.0,
        *,
        wait: bool = False,
        quiet: bool = False,
        shows_requests: bool = False,
    ) -> None:
        """Create the context of one command, which uses the namenode at `url`.

        With `wait`, requests wait for a namenode that is not listening yet. `quiet` suppresses informational messages.
        """
        self.quiet = quiet
        self._shows_requests = shows_requests
        self.url = url
        self.timeout_s = timeout_s
        self._wait = wait
        self.token: TokenSource | None = None
        """The token to send to the namenode. None uses the environment or the stored login."""
        self.failed = False
        self.write_error: Callable[[str], None] = write_error
        self._lock = threading.Lock()
        self._waiting_since: float | None = None
        self._wait_reported = False

    def at(self, url: str, token: TokenSource) -> Invocation:
        """Return a context with the same settings, for its client of another cluster."""
        other = Invocation(url, self.timeout_s, wait=self._wait, quiet=self.quiet)
        other.token = token
        return other

    @cached_property
    def namenode(self) -> HttpNameNode:
        """The namenode client, created on first use. Raises ConnectionError if no namenode is listening.

        If the namenode goes down later, requests are retried, since it is probably restarting.
        """
        from dfslib.client.namenode import HttpNameNode  # takes 0.2 s to import, which --help should not pay
        from dfslib.client.retrying import Timing

        if self._shows_requests:
            _show_requests()
        url = self.url if self._wait else _listening_first(self.url.split(","))
        return HttpNameNode(url, self.timeout_s, Timing(on_wait=self._on_wait), self.token)

    def walker(self, max_depth: int | None = None) -> Walker:
        """Return a tree walker that reports unreadable directories and goes on."""
        from dfslib.client.walking import ANY_DEPTH, Walker

        return Walker(self.namenode.operations, self.report, ANY_DEPTH if max_depth is None else max_depth)

    @property
    def on_terminal(self) -> bool:
        return sys.stdout.isatty()

    def name(self, text: str) -> str:
        """Format a file name for standard output: quoted if necessary on a terminal, raw in a pipe."""
        return quote(text) if self.on_terminal else text

    def line(self, text: str = "") -> None:
        """Write a line to standard output, preserving the bytes of file names that are not UTF-8."""
        self.write(os.fsencode(text) + b"\n")

    def lines(self, texts: Iterable[str]) -> None:
        for text in texts:
            self.line(text)

    def write(self, data: bytes) -> None:
        """Write bytes to standard output. Raises OutputFailed."""
        try:
            write_all(sys.stdout.buffer, data)
        except OSError as error:
            raise OutputFailed(error) from error

    def flush(self) -> None:
        """Flush standard output."""
        flush_output()

    def pause(self, seconds: float) -> None:
        """Sleep for `seconds`. Raises OutputFailed if the reader of standard output exits meanwhile."""
        if not hasattr(select, "poll"):
            time.sleep(seconds)
            return
        output = select.poll()
        output.register(sys.stdout.fileno(), 0)  # with an empty mask, poll reports only errors and hangups
        if output.poll(seconds * 1000):
            raise OutputFailed(BrokenPipeError(errno.EPIPE, "standard output was closed"))

    def json(self, value: Any) -> None:
        """Write JSON to standard output. Name bytes that are not UTF-8 appear as escaped lone surrogates."""
        import json  # imported late, like those below, to keep --help fast

        self.line(json.dumps(value, indent=2))

    def report(self, error: OSError | ValueError) -> None:
        """Print an error on standard error and mark the run as failed. Thread-safe.

        Connection errors and missing-token errors are re-raised instead, because every further request would fail too.
        """
        if is_fatal(error):
            raise error
        self.complain(describe(error))

    def complain(self, text: str) -> None:
        """Print `dfs: text` on standard error and mark the run as failed."""
        with self._lock:
            self.failed = True
            self.write_error(f"dfs: {text}")

    @contextlib.contextmanager
    def reporting(self) -> Iterator[None]:
        """Report an OSError or ValueError raised in the `with` block, and continue after the block."""
        try:
            yield
        except (OSError, ValueError) as error:
            self.report(error)

    def confirmed(self, question: str) -> bool:
        """Flush the output, prompt with `question`, and return whether the user answers yes."""
        self.flush()
        sys.stderr.write(question)
        sys.stderr.flush()
        return sys.stdin.readline().strip().lower() in ("y", "yes")

    def _on_wait(self, reason: str, left_s: float) -> None:
        with self._lock:
            now = time.monotonic()
            if self._waiting_since is None:
                self._waiting_since = now
            elif not (self._wait_reported or self.quiet) and now - self._waiting_since > _QUIET_WAIT_S:
                self._wait_reported = True
                self.write_error(f"dfs: {reason}; trying for another {left_s:.0f} s")


def _show_requests() -> None:
    """Log each HTTP request on standard error, using urllib3's debug messages."""
    import logging  # takes 10 ms to import

    log = logging.getLogger("urllib3.connectionpool")
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("dfs: %(message)s"))
    log.addHandler(handler)
    log.setLevel(logging.DEBUG)
    log.propagate = False


def _listening_first(urls: list[str]) -> str:
    """Join the URLs with commas, with one that accepts connections first. Raises ConnectionError if all refuse."""
    import socket
    from urllib.parse import urlsplit

    refused = []
    for at, url in enumerate(urls):
        parts = urlsplit(url)
        port = parts.port or (443 if parts.scheme == "https" else 80)
        try:
            socket.create_connection((parts.hostname or "", port), _CONNECT_TIMEOUT_S).close()
            return ",".join([*urls[at:], *urls[:at]])
        except TimeoutError:
            pass  # it may be slow; the first request finds out
        except OSError as error:
            refused.append(error)
    if len(refused) < len(urls):
        return ",".join(urls)
    raise ConnectionError(refused[0].errno, f"cannot reach {' or '.join(urls)}: {refused[0].strerror}") from refused[0]


def flush_output() -> None:
    """Flush standard output. Raises OutputFailed."""
    try:
        sys.stdout.flush()
    except OSError as error:
        raise OutputFailed(error) from error


def write_error(text: str) -> None:
    """Write a line to standard error. Write errors are ignored; the exit status still reports the failure."""
    with contextlib.suppress(OSError):
        sys.stderr.write(text.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace") + "\n")
        sys.stderr.flush()
