"""The child processes of `dfs up`. They never outlive it, and their output is forwarded line by line."""

from __future__ import annotations

import collections
import contextlib
import os
import queue
import signal
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from dfslib.runtime.parent_death import die_with

_KEPT_LINES: Final = 50
_SHOWN_LINES: Final = 5
_COLOURS: Final = ("\033[36m", "\033[32m", "\033[33m", "\033[35m", "\033[34m", "\033[31m")


class Child:
    """A server or mount process.

    Each line of its output goes to `log`. When it exits, for any reason, this object is put into `events`. If
    `cleans_up` is set, it gets SIGTERM instead of SIGKILL when the parent dies.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        env: Mapping[str, str],
        log: Callable[[str], None],
        events: queue.SimpleQueue[object],
        *,
        cleans_up: bool = False,
    ) -> None:
        self.name = name
        self._log = log
        self._events = events
        self._last: collections.deque[str] = collections.deque(maxlen=_KEPT_LINES)
        self.process = subprocess.Popen(
            command,
            env=dict(env),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,  # only the parent gets Ctrl-C, and stops the children in order
            preexec_fn=partial(die_with, os.getpid(), gracefully=cleans_up),
        )
        self._reader = threading.Thread(target=self._forward_output, name=f"log of {name}", daemon=True)
        self._reader.start()

    @property
    def running(self) -> bool:
        return self.process.poll() is None

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(number)

    def describe_exit(self) -> str:
        """Describe the exit for a message, such as `was killed by SIGKILL`."""
        code = self.process.returncode
        return f"was killed by {signal.Signals(-code).name}" if code < 0 else f"ended with exit status {code}"

    def last_output(self) -> list[str]:
        """Return the last lines of output, preferring those that are not INFO messages."""
        lines = list(self._last)
        return ([line for line in lines if " INFO " not in line] or lines)[-_SHOWN_LINES:]

    def finish(self) -> None:
        """Wait for the process to exit and for its remaining output to be forwarded."""
        self.process.wait()
        self._reader.join(1.0)

    def _forward_output(self) -> None:
        output = self.process.stdout
        assert output is not None
        with output:
            for line in output:
                text = line.decode("utf-8", "backslashreplace").rstrip("\n")
                self._last.append(text)
                self._log(text)
        self.process.wait()
        self._events.put(self)


def labels(names: Sequence[str], coloured: bool) -> dict[str, str]:
    """Return each process's log prefix: its name, padded and optionally coloured."""
    longest = max(len(name) for name in names)
    found = {}
    for number, name in enumerate(names):
        text = f"{name:<{longest}} |"
        found[name] = f"{_COLOURS[number % len(_COLOURS)]}{text}\033[0m" if coloured else text
    return found
