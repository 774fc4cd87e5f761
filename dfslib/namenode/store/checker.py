"""Checks a store in a child process (check_process.py), with a timeout."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from dfslib.errors import DfsError
from dfslib.namenode.store import check_process as child
from dfslib.namenode.store.check_process import Done, Line, Order, Progress, Refused
from dfslib.namenode.store.checkpoint_format import Header
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.store_check import Verdict
from dfslib.runtime.checkout import command_of

_TIMEOUT_S: Final = 300.0
_SLOWEST_BYTES_PER_S: Final = 1 << 20
"""Allows for a disk that seeks for every page, on a busy machine."""
_COMPRESSION: Final = 20
"""A generous ratio of a store's size to that of its checkpoint."""
_LINE_BYTES: Final = 1 << 24
"""The limit of an output line. A verdict may include a checkpoint's header, which lists all datanodes."""
_START_DESCRIPTORS: Final = 12
"""uvloop 0.23 needs nine descriptors to start a process with two pipes, and more for its first process."""

_DAMAGE_SIGNALS: Final = frozenset({signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT, signal.SIGFPE, signal.SIGILL})
"""Signals that a read of damaged pages causes. SIGKILL and SIGTERM do not indicate damage."""


class CheckFailed(Exception):
    """The check did not finish, so it is unknown whether the store is damaged."""


class Checker:
    def __init__(
        self,
        folder: Path,
        after_end: Callable[[], object] = lambda: None,
        undo: Callable[[], contextlib.AbstractAsyncContextManager[int | None]] = contextlib.nullcontext,
    ) -> None:
        """Create a checker for the store in `folder`.

        `after_end` runs after each child has exited, to release a snapshot that it may have left open. `undo` provides
        an undo log for the child, like `LmdbEngine.shared_with_child`.
        """
        self._undo = undo
        self._folder = folder
        self._after_end = after_end

    async def check(
        self,
        progress: Callable[[int], object] = lambda _: None,
        *,
        whole: bool = True,
        at_rest: bool = False,
        in_turn: bool = True,
        checkpoint: tuple[Header, Path] | None = None,
    ) -> Verdict:
        """Check the store in a child process: fully if `whole`, or else quickly. Raises CheckFailed.

        With `in_turn`, the child runs at low priority because requests are being served. See `check_store` for the
        rest.
        """
        header, path = checkpoint if checkpoint is not None else (None, "")
        try:
            async with self._undo() if whole and not at_rest else contextlib.nullcontext() as undo:
                order = Order(str(self._folder), whole, at_rest, in_turn, str(path), header, undo=undo)
                return await self._run_with_timeout(order, progress)
        except DfsError as error:
            raise CheckFailed(f"the store cannot be checked: {error}") from error

    async def build(self, checkpoint: Path) -> Verdict:
        """Create the store from a checkpoint file, and check it. The folder must be empty. Raises CheckFailed."""
        order = Order(str(self._folder), whole=True, at_rest=True, in_turn=False, source=str(checkpoint))
        return await self._run_with_timeout(order, lambda _: None)

    async def _run_with_timeout(self, order: Order, progress: Callable[[int], object]) -> Verdict:
        try:
            file, factor = (Path(order.source), _COMPRESSION) if order.source else (self._folder / DATA, 1)
            timeout_s = _TIMEOUT_S + file.stat().st_size * factor / _SLOWEST_BYTES_PER_S
            async with asyncio.timeout(timeout_s):
                return await self._run(order, progress)
        except TimeoutError:
            raise CheckFailed(f"the check of the store did not finish within {timeout_s:.0f} s") from None
        except OSError as error:
            raise CheckFailed(f"the store cannot be checked: {error}") from error

    async def _run(self, order: Order, progress: Callable[[int], object]) -> Verdict:
        _require_descriptors()
        process = await asyncio.create_subprocess_exec(
            *command_of(child.__name__),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=_LINE_BYTES,
            pass_fds=() if order.undo is None else (order.undo,),
            start_new_session=True,  # so that Ctrl-C reaches only the parent
        )
        verdict: Verdict | None = None
        reason = ""
        try:
            assert process.stdin is not None and process.stdout is not None
            if not process.stdin.is_closing():  # uvloop raises RuntimeError if the child has already exited
                process.stdin.write(msgspec.json.encode(order) + b"\n")
            async for text in process.stdout:
                line = msgspec.json.decode(text, type=Line)
                if isinstance(line, Progress):
                    progress(line.keys)
                elif isinstance(line, Done):
                    verdict = line.verdict
                elif isinstance(line, Refused):
                    reason = line.reason
            status = await process.wait()
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
            self._after_end()
        if verdict is not None:
            return verdict
        if status < 0 and -status in _DAMAGE_SIGNALS:
            return Verdict(f"reading it crashes the process with {signal.Signals(-status).name}")
        raise CheckFailed(f"the store cannot be checked: {reason or _describe_exit(status)}")


def _require_descriptors() -> None:
    """Raise OSError if too few descriptors are free to start a child.

    A start that runs out halfway leaks those that it has opened, so retries would use up all that the namenode has.
    """
    with contextlib.ExitStack() as taken:
        for _ in range(_START_DESCRIPTORS):
            taken.callback(os.close, os.open(os.devnull, os.O_RDONLY))


def _describe_exit(status: int) -> str:
    return f"the child was killed by signal {-status}" if status < 0 else f"the child exited with status {status}"
