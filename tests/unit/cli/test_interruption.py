"""Ctrl-C and SIGTERM at any moment of a process: one line, the status of the signal, no traceback."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

import pytest

from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.slow

DFS = Path(__file__).parents[3] / "dfs.py"
SLOW_IMPORT = """
import sys, time
class Slow:
    def find_spec(self, name, path=None, target=None):
        if name == "urllib3":
            sys.stderr.write("importing\\n")
            sys.stderr.flush()
            while True:
                time.sleep(0.1)  # a signal that comes just before it does not end it
sys.meta_path.insert(0, Slow())
"""


class Start(Protocol):
    """Starts a command line."""

    def __call__(self, *arguments: str, **environment: str) -> subprocess.Popen[bytes]: ...


@pytest.fixture
def start() -> Iterator[Start]:
    """What still runs at the end is killed."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it, and all they start
    running: list[subprocess.Popen[bytes]] = []

    def call(*arguments: str, stdin: int = subprocess.PIPE, **environment: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [sys.executable, str(DFS), *arguments], stdin=stdin, stdout=subprocess.PIPE,
            stderr=subprocess.PIPE, env={**os.environ, **environment},
        )  # fmt: skip
        running.append(process)
        return process

    yield call
    for process in running:
        process.kill()
        process.communicate()


@pytest.fixture
def terminal():
    """The two ends of a terminal: one to type at, and a command's standard input."""
    ends = os.openpty()
    yield ends
    for one in ends:
        os.close(one)


def listen(process: subprocess.Popen[bytes], said: bytes) -> None:
    """Until it has said that on standard error."""
    assert process.stderr is not None
    heard = b""
    while said not in heard:
        heard += os.read(process.stderr.fileno(), 4096) or pytest.fail(f"it ended: {heard!r}")


def end(process: subprocess.Popen[bytes], number: signal.Signals, said: bytes) -> None:
    """Send the signal when `said` is there, and expect the process's end."""
    listen(process, said)
    process.send_signal(number)
    process.send_signal(number)  # in the middle of the end
    _, rest = process.communicate(timeout=DEADLINE_S)
    line = "dfs: interrupted\n" if number == signal.SIGINT else "dfs: terminated\n"
    assert (process.returncode, rest.decode()) == (128 + number, line)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_while_python_imports(start: Start, tmp_path: Path, number: signal.Signals) -> None:
    (tmp_path / "sitecustomize.py").write_text(SLOW_IMPORT)
    end(start("ls", PYTHONPATH=str(tmp_path)), number, b"importing\n")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_while_nobody_answers(start: Start, number: signal.Signals) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        url = f"http://127.0.0.1:{probe.getsockname()[1]}/"
    end(start("--url", url, "--timeout", "600", "--wait", "ls"), number, b"trying for another")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_while_it_asks(start: Start, terminal, number: signal.Signals) -> None:
    end(start("--url", "127.0.0.1:1", "snapshot", "purge", "/x", stdin=terminal[1]), number, b"[y/N] ")


@pytest.mark.parametrize("by_mount", [False, True])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_while_a_mount_waits_for_the_cluster(
    start: Start, tmp_path: Path, number: signal.Signals, by_mount: bool
) -> None:
    """Its process in the background ends too: else the mount would appear later."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(DEADLINE_S)
        host, port = silent.getsockname()
        helper = ("--mount-helper", f"{host}:{port}", str(tmp_path))
        process = start(*(helper if by_mount else ("mount", str(tmp_path), host, str(port))))
        connection, _ = silent.accept()
        with connection:
            connection.settimeout(DEADLINE_S)
            end(process, number, b"")
            while connection.recv(4096):
                pass


def test_one_that_is_ignored_stays_ignored(start: Start, terminal) -> None:
    """As nohup and the background jobs of scripts have it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        process = start("--url", "127.0.0.1:1", "snapshot", "purge", "/x", stdin=terminal[1])
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    listen(process, b"[y/N] ")
    process.send_signal(signal.SIGINT)
    os.write(terminal[0], b"no\n")
    _, rest = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, rest) == (1, b"dfs: nothing was purged\n")
