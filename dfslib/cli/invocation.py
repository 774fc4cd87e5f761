"""What a running command has: the namenode, standard output, and errors reported in one line each."""

from __future__ import annotations

import contextlib
import errno
import os
import select
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from dfslib.cli.quoting import is_printable, quote
from dfslib.client.special_files import write_all
from dfslib.errors import NoToken

if TYPE_CHECKING:
    from dfslib.client.namenode import HttpNameNode
    from dfslib.runtime.shown_token import TokenSource

_LISTENER_S: Final = 5.0
_QUIET_WAIT_S: Final = 1.0
"""Trouble that is over sooner is not mentioned."""


class OutputFailed(Exception):
    """Standard output takes no more. Not an OSError: that is about one file, and the next one is tried after it."""

    def __init__(self, error: OSError) -> None:
        super().__init__(str(error))
        self.error = error


def describe(error: OSError | ValueError) -> str:
    """`PATH: No such file or directory`."""
    if not isinstance(error, OSError) or error.strerror is None:
        return str(error)
    names = [os.fsdecode(name) for name in (error.filename, error.filename2) if isinstance(name, (str, bytes))]
    shown = " -> ".join(name if name and is_printable(name) else quote(name) for name in names)
    return f"{shown}: {error.strerror}" if shown else error.strerror


class Invocation:
    """One run of a command. `failed` is set by every error that was reported."""

    def __init__(
        self,
        url: str,
        timeout_s: float = 30.0,
        *,
        wait: bool = False,
        quiet: bool = False,
        shows_requests: bool = False,
    ) -> None:
        """`wait`: also for a namenode that is not there yet. `quiet`: nothing but errors is said beside the output."""
        self.quiet = quiet
        self._shows_requests = shows_requests
        self.url = url
        self.timeout_s = timeout_s
        self._wait = wait
        self.token: TokenSource | None = None
        """What the namenode is shown; None: what the environment says."""
        self.failed = False
        self.write_error: Callable[[str], None] = write_error
        self._lock = threading.Lock()
        self._waiting_since: float | None = None
        self._told = False

    @cached_property
    def namenode(self) -> HttpNameNode:
        """Raises ConnectionError where nobody listens there. One that goes away later is waited for: it restarts."""
        from dfslib.client.namenode import HttpNameNode  # a fifth of a second, which help and bad usage do not take
        from dfslib.client.retrying import Timing

        if self._shows_requests:
            _show_requests()
        url = self.url if self._wait else _listening_first(self.url.split(","))
        return HttpNameNode(url, self.timeout_s, Timing(on_wait=self._on_wait), self.token)

    @property
    def on_terminal(self) -> bool:
        return sys.stdout.isatty()

    def name(self, text: str) -> str:
        """A name for standard output: quoted on a terminal where it needs to be, raw in a pipe."""
        return quote(text) if self.on_terminal else text

    def line(self, text: str = "") -> None:
        """A line on standard output; names keep their bytes."""
        self.write(os.fsencode(text) + b"\n")

    def write(self, data: bytes) -> None:
        """Raises OutputFailed."""
        try:
            write_all(sys.stdout.buffer, data)
        except OSError as error:
            raise OutputFailed(error) from error

    def flush(self) -> None:
        """Have what was written so far be seen before the command goes on."""
        flush_output()

    def pause(self, seconds: float) -> None:
        """Wait. Raises OutputFailed when nobody reads the output any more."""
        if not hasattr(select, "poll"):
            time.sleep(seconds)
            return
        output = select.poll()
        output.register(sys.stdout.fileno(), 0)  # reports nothing but that its reader has gone
        if output.poll(seconds * 1000):
            raise OutputFailed(BrokenPipeError(errno.EPIPE, "nobody reads the output"))

    def json(self, value: Any) -> None:
        """JSON on standard output; bytes of names that are no UTF-8 are lone surrogates, as json.loads has them."""
        import json  # help and bad usage do not take the time, as for what is imported below

        self.line(json.dumps(value, indent=2))

    def report(self, error: OSError | ValueError) -> None:
        """One line on standard error; the run has failed. May be called by any thread.

        Where nobody answers there is no sense in going on, nor where a token is asked for: that is raised again.
        """
        if isinstance(error, ConnectionError) or isinstance(error.__cause__, NoToken):
            raise error
        self.complain(describe(error))

    def complain(self, text: str) -> None:
        """`dfs: text` on standard error; the run has failed."""
        with self._lock:
            self.failed = True
            self.write_error(f"dfs: {text}")

    @contextlib.contextmanager
    def reporting(self) -> Iterator[None]:
        """Report an error of the block, and go on after it."""
        try:
            yield
        except (OSError, ValueError) as error:
            self.report(error)

    def confirmed(self, question: str) -> bool:
        """Whether the user at the terminal says yes; what was written so far is seen before."""
        self.flush()
        sys.stderr.write(question)
        sys.stderr.flush()
        return sys.stdin.readline().strip().lower() in ("y", "yes")

    def _on_wait(self, reason: str, left_s: float) -> None:
        with self._lock:
            now = time.monotonic()
            if self._waiting_since is None:
                self._waiting_since = now
            elif not (self._told or self.quiet) and now - self._waiting_since > _QUIET_WAIT_S:
                self._told = True
                self.write_error(f"dfs: {reason}; trying for another {left_s:.0f} s")


def _show_requests() -> None:
    """On standard error, as the HTTP library tells them."""
    import logging  # a hundredth of a second

    log = logging.getLogger("urllib3.connectionpool")
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("dfs: %(message)s"))
    log.addHandler(handler)
    log.setLevel(logging.DEBUG)
    log.propagate = False


def _listening_first(urls: list[str]) -> str:
    """The URLs, that of a server first which is there. Raises ConnectionError where none is."""
    import socket
    from urllib.parse import urlsplit

    refused = []
    for at, url in enumerate(urls):
        parts = urlsplit(url)
        port = parts.port or (443 if parts.scheme == "https" else 80)
        try:
            socket.create_connection((parts.hostname or "", port), _LISTENER_S).close()
            return ",".join([*urls[at:], *urls[:at]])
        except TimeoutError:
            pass  # it may be slow; the first request finds out
        except OSError as error:
            refused.append(error)
    if len(refused) < len(urls):
        return ",".join(urls)
    raise ConnectionError(refused[0].errno, f"cannot reach {' or '.join(urls)}: {refused[0].strerror}") from refused[0]


def flush_output() -> None:
    """Raises OutputFailed."""
    try:
        sys.stdout.flush()
    except OSError as error:
        raise OutputFailed(error) from error


def write_error(text: str) -> None:
    """A line on standard error. Where nobody can be told, the exit status tells."""
    with contextlib.suppress(OSError):
        sys.stderr.write(text.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace") + "\n")
        sys.stderr.flush()
