"""Has a process of its own check a store (child.py), and waits for what it finds, within a bounded time."""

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

_PATIENCE_S: Final = 300.0
_SLOWEST_BYTES: Final = 1 << 20
"""A second: a disk on which every page is a seek, and a machine that has other things to do."""
_COMPRESSION: Final = 20
"""A generous ratio of a store's size to that of its checkpoint."""
_LINE_BYTES: Final = 1 << 24
"""A verdict may carry the header of a checkpoint, which names all datanodes."""
_START_DESCRIPTORS: Final = 12
"""uvloop 0.23 holds nine at once while it starts a process with two pipes, and more for its first one."""

_DAMAGE_SIGNALS: Final = frozenset({signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT, signal.SIGFPE, signal.SIGILL})
"""What ends a process that reads damaged pages; SIGKILL and SIGTERM are somebody's will."""


class CheckFailed(Exception):
    """Whether the store is damaged could not be found out; says why."""


class Checker:
    def __init__(
        self,
        folder: Path,
        after_end: Callable[[], object] = lambda: None,
        undo: Callable[[], contextlib.AbstractAsyncContextManager[int | None]] = contextlib.nullcontext,
    ) -> None:
        """`folder` is the store's. `after_end` is called when a check's process has ended, however that came: it may
        have left a snapshot open, which the engine is to give up. `undo`: the engine's `shared_with_child`."""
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
        """As `store_check.check_store`, or `look_at_store` where not `whole`. `in_turn`: others are served meanwhile,
        and come first. Raises CheckFailed."""
        header, path = checkpoint if checkpoint is not None else (None, "")
        try:
            async with self._undo() if whole and not at_rest else contextlib.nullcontext() as undo:
                order = Order(str(self._folder), whole, at_rest, in_turn, str(path), header, undo=undo)
                return await self._ask(order, progress)
        except DfsError as error:
            raise CheckFailed(f"the store cannot be checked: {error}") from error

    async def build(self, checkpoint: Path) -> Verdict:
        """Create the store from a checkpoint file, and check it. The folder must be empty. Raises CheckFailed."""
        order = Order(str(self._folder), whole=True, at_rest=True, in_turn=False, source=str(checkpoint))
        return await self._ask(order, lambda _: None)

    async def _ask(self, order: Order, progress: Callable[[int], object]) -> Verdict:
        try:
            file, factor = (Path(order.source), _COMPRESSION) if order.source else (self._folder / DATA, 1)
            patience_s = _PATIENCE_S + file.stat().st_size * factor / _SLOWEST_BYTES
            async with asyncio.timeout(patience_s):
                return await self._run(order, progress)
        except TimeoutError:
            raise CheckFailed(f"the check of the store has not ended within {patience_s:.0f} s") from None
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
            start_new_session=True,  # Ctrl-C is for this process
        )
        verdict: Verdict | None = None
        reason = ""
        try:
            assert process.stdin is not None and process.stdout is not None
            if not process.stdin.is_closing():  # it has ended already: uvloop would raise RuntimeError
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
            return Verdict(f"a process that reads it is ended by {signal.Signals(-status).name}")
        raise CheckFailed(f"the store cannot be checked: {reason or _how_it_ended(status)}")


def _require_descriptors() -> None:
    """Raises OSError where too few are free. A start that runs out of them halfway never closes those that it has
    taken, so its repetitions would leave the namenode none."""
    with contextlib.ExitStack() as taken:
        for _ in range(_START_DESCRIPTORS):
            taken.callback(os.close, os.open(os.devnull, os.O_RDONLY))


def _how_it_ended(status: int) -> str:
    return f"its process was ended by signal {-status}" if status < 0 else f"its process ended with status {status}"
