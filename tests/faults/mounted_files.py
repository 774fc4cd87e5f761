"""Files of a mount, as programs use them: changed in place, and synced. For the checker's clients.

Another process does it, so that a mount that hangs holds up a call for a bounded time only.
"""

from __future__ import annotations

import errno
import multiprocessing
import os
import shutil
import sys
from collections.abc import Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from dfslib.runtime.checkout import FOLDER
from tests.deadline import DEADLINE_S


class MountedFiles:
    """Whatever is not answered in time fails with ETIMEDOUT; it may still happen."""

    def __init__(self, root: Path, timeout_s: float) -> None:
        self._root = root
        self._timeout_s = timeout_s
        self._connection: Connection | None = None
        self._process: Any = None

    def mkdir(self, path: str, parents: bool) -> None:
        assert parents
        self._ask(_mkdir, path)

    def tee(self, path: str, data: bytes) -> None:
        self._ask(_write, path, data, os.O_TRUNC)

    def append(self, path: str, data: bytes) -> None:
        self._ask(_write, path, data, os.O_APPEND)

    def truncate(self, path: str, size: int) -> None:
        self._ask(_truncate, path, size)

    def rm(self, path: str) -> None:
        self._ask(_unlink, path)

    def mv(self, src: str, dst: str) -> None:
        self._ask(_rename, src, self._real(dst))

    def cp(self, src: str, dst: str) -> None:
        self._ask(_copy, src, self._real(dst))

    def cat(self, path: str) -> bytes:
        data = self._ask(_read, path)
        assert isinstance(data, bytes)
        return data

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _real(self, path: str) -> str:
        return f"{self._root}{path}"

    def _start(self) -> Connection:
        """Raises EOFError where the process does not start: a client would take an OSError for the mount's."""
        context = multiprocessing.get_context("spawn")
        ours, theirs = context.Pipe()
        self._process = context.Process(target=_serve, args=(theirs,), daemon=True)
        sys.path.append(FOLDER)  # the process inherits the path, and imports this module
        try:
            self._process.start()
        finally:
            sys.path.pop()
        theirs.close()
        assert ours.poll(DEADLINE_S), "the process that works on the mount starts"
        ours.recv()
        return ours

    def _ask(self, function: Callable[..., object], path: str, *arguments: object) -> object:
        if self._connection is None:
            self._connection = self._start()
        self._connection.send((function, self._real(path), arguments))
        if not self._connection.poll(self._timeout_s):
            self._process.kill()
            self.close()
            raise TimeoutError(errno.ETIMEDOUT, "not answered in time", path)
        error, result = self._connection.recv()
        if error is not None:
            raise error
        return result


def _serve(connection: Connection) -> None:
    """Until nobody asks any more."""
    connection.send("ready")
    while True:
        try:
            function, path, arguments = connection.recv()
        except EOFError:
            return
        answer: tuple[OSError | None, object]
        try:
            answer = None, function(path, *arguments)
        except OSError as error:
            answer = error, None
        connection.send(answer)


def _mkdir(path: str) -> None:
    Path(path).mkdir(parents=True, exist_ok=True)


def _write(path: str, data: bytes, how: int) -> None:
    file = os.open(path, os.O_WRONLY | os.O_CREAT | how, 0o644)
    try:
        left = memoryview(data)
        while left:
            left = left[os.write(file, left) :]
        os.fsync(file)
    finally:
        os.close(file)


def _copy(path: str, target: str) -> None:
    shutil.copyfile(path, target)
    with Path(target).open("rb+") as file:
        os.fsync(file.fileno())


def _truncate(path: str, size: int) -> None:
    os.truncate(path, size)
    _sync(Path(path))


def _unlink(path: str) -> None:
    Path(path).unlink()
    _sync(Path(path).parent)


def _rename(path: str, target: str) -> None:
    Path(path).rename(target)
    _sync(Path(target).parent)


def _sync(path: Path) -> None:
    """Before this, a mount that is killed may lose the change (docs/mounting.md)."""
    file = os.open(path, os.O_RDONLY)
    try:
        os.fsync(file)
    except OSError as error:  # whatever it says, the change may stay
        raise OSError(errno.EIO, f"not synced: {error}") from error
    finally:
        os.close(file)


def _read(path: str) -> bytes:
    return Path(path).read_bytes()
