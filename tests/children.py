"""Processes of a test, which end with it."""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from tests.deadline import DEADLINE_S

_STOP_S: Final = 20.0
_PIDFD_SEND_SIGNAL: Final = 424
_PIDFD_OPEN: Final = 434


@contextmanager
def child(command: Any, **named: Any) -> Iterator[subprocess.Popen[Any]]:
    """As `with subprocess.Popen`, which waits for ever for a process that a failed test has left running."""
    with subprocess.Popen(command, **named) as process:
        try:
            yield process
            for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
                pipe.close()
            process.wait(DEADLINE_S)
        finally:
            process.terminate()  # so it ends its own children
            with suppress(subprocess.TimeoutExpired):
                process.wait(_STOP_S)
            process.kill()


def peak_rss(pid: int) -> int:
    """The most bytes that the process has had in memory: VmHWM of proc(5)."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


def stands_still(pid: int) -> bool:
    """Whether each of its threads has stopped or ended: proc(5), stat. kill(2) returns before SIGSTOP has them stop."""
    try:
        threads = list(Path(f"/proc/{pid}/task").iterdir())
        return all((thread / "stat").read_text().rpartition(")")[2].split()[0] in "TtZX" for thread in threads)
    except (FileNotFoundError, ProcessLookupError):  # a thread has ended meanwhile, or all
        return not Path(f"/proc/{pid}").exists()


def hear_signals() -> None:
    """Children inherit that signals are ignored, as under nohup(1) or in a shell's background; but no handler."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


def pidfd_open(pid: int) -> int:
    """As `os.pidfd_open`, which conda's Python lacks."""
    return _system_call(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(process: int, number: int) -> None:
    """As `signal.pidfd_send_signal`, which conda's Python lacks."""
    _system_call(_PIDFD_SEND_SIGNAL, process, number, 0, 0)


def _system_call(*numbers: int) -> int:
    result = int(ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, numbers)))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
