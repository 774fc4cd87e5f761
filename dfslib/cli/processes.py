"""Child processes of `dfs up`: started so that they never outlive it, their output passed on line by line."""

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

from dfslib.runtime.parent_death import die_with_parent

_KEPT_LINES: Final = 50
_SHOWN_LINES: Final = 5
_COLOURS: Final = ("\033[36m", "\033[32m", "\033[33m", "\033[35m", "\033[34m", "\033[31m")


class Child:
    """A server or a mount. Each line of its output goes to `log`, and it itself into `events` when it has ended,
    however that came. `cleans_up`: it gets SIGTERM rather than SIGKILL when this process dies."""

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
            start_new_session=True,  # Ctrl-C reaches this process alone, which then stops them in order
            preexec_fn=partial(_die_with, os.getpid(), gracefully=cleans_up),
        )
        self._reader = threading.Thread(target=self._pass_on, name=f"log of {name}", daemon=True)
        self._reader.start()

    @property
    def running(self) -> bool:
        return self.process.poll() is None

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(number)

    def how_it_ended(self) -> str:
        """For a message."""
        code = self.process.returncode
        return f"was killed by {signal.Signals(-code).name}" if code < 0 else f"ended with exit status {code}"

    def last_words(self) -> list[str]:
        """The last lines of its output that may tell why it ended."""
        lines = list(self._last)
        return ([line for line in lines if " INFO " not in line] or lines)[-_SHOWN_LINES:]

    def finish(self) -> None:
        """Wait until the last line of its output is passed on."""
        self.process.wait()
        self._reader.join(1.0)

    def _pass_on(self) -> None:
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
    """What stands before each line of a process: its name, padded, in a colour of its own."""
    longest = max(len(name) for name in names)
    found = {}
    for number, name in enumerate(names):
        text = f"{name:<{longest}} |"
        found[name] = f"{_COLOURS[number % len(_COLOURS)]}{text}\033[0m" if coloured else text
    return found


def _die_with(parent: int, *, gracefully: bool) -> None:
    """For the child, between fork and exec."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the parent's handler would swallow it
    die_with_parent(gracefully=gracefully)
    if os.getppid() != parent:  # it went before the line above
        os._exit(1)
