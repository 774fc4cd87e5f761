"""An event loop whose time is its own: where nothing is ready, it jumps to the next timer.

One loop runs all processes. Where the order of things is not given by the program, the seed gives it.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import math
import os
import socket
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from tests.simulation.harness.processes import CURRENT, OUTSIDE, Process

BEGIN_S: Final = 1000.0
"""What its clock shows when it begins."""
_TURNS_MAX: Final = 200_000
"""Without any time passing. Who spins would else fill the machine's memory, since all tasks are kept."""
_numbers: Final = itertools.count(1)
_kept: Final[list[object]] = []
"""Tasks of processes that have died are never to be finished, as a collected one would be."""


class Stuck(Exception):
    """Nothing will ever happen again, or no time will ever pass."""


class Threads(Protocol):
    def run_ready(self) -> bool:
        """Let those threads run that can; whether any did."""
        ...

    def next_s(self) -> float:
        """When the first of those that sleep wants to go on; infinite where none does."""
        ...


class Network(Protocol):
    def listen(self, factory: Callable[[], asyncio.BaseProtocol], port: int) -> asyncio.AbstractServer: ...

    async def connect(
        self, factory: Callable[[], asyncio.BaseProtocol], address: tuple[str, int]
    ) -> asyncio.Transport: ...


class _Step(msgspec.Struct, eq=False):
    """What runs between two awaits, soon or at a time. There are some ten thousand in a run, so it has only the
    methods of asyncio's handles, and no constructor in Python."""

    callback: Callable[..., object] | None
    """None once it is cancelled."""
    args: tuple[Any, ...]
    context: Context
    when_s: float = 0.0

    def cancel(self) -> None:
        """It is left out when its time comes."""
        self.callback, self.args = None, ()

    def cancelled(self) -> bool:
        return self.callback is None

    def when(self) -> float:
        return self.when_s


class Task(asyncio.Task[Any]):
    """It is never collected, and sets of tasks are walked in the same order in each run."""

    _number = 0

    def __init__(self, coro: Any, **named: Any) -> None:
        _kept.append(self)
        super().__init__(coro, **named)

    def __hash__(self) -> int:
        """Few are ever asked for it."""
        self._number = self._number or next(_numbers)
        return self._number


class _Future(asyncio.Future[Any]):
    _number = 0
    __hash__ = Task.__hash__
    process = OUTSIDE


class SimulatedLoop(asyncio.BaseEventLoop):
    """`now_s` is the time that has passed in it."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = BEGIN_S
        self.threads: Threads
        self.network: Network
        self.start_child: Callable[[asyncio.SubprocessProtocol, Sequence[str]], asyncio.SubprocessTransport]
        self._signals: dict[tuple[Process, int], Callable[[], object]] = {}
        self._steps: deque[_Step] = deque()
        """Those that are ready."""
        self._timers: list[tuple[float, int, _Step]] = []
        """Of the same time, the one that was asked for first is the first."""
        self._order = itertools.count()

    def time(self) -> float:
        return self.now_s

    def after(self, delay_s: float) -> float:
        """When a wait ends. However short, it takes time: who waits for the rest, by a clock that drifts, would else
        wait for ever at the same moment."""
        end_s = self.now_s + delay_s
        return end_s if end_s > self.now_s or delay_s <= 0 else math.nextafter(self.now_s, math.inf)

    get_debug = staticmethod(bool)  # each future asks, and this says no without a frame

    def _run_once(self) -> None:
        """Until the loop is stopped: all that is ready, and before that the threads that are. Where nothing is, it is
        time for the next timer, or for a thread that sleeps."""
        ready, timers, threads = self._steps, self._timers, self.threads
        turns = 0
        while not self._stopping:  # type: ignore[attr-defined]
            turns += 1
            if turns > _TURNS_MAX:
                raise Stuck(f"something spins at {self.now_s:.4f}; the last task is {_kept[-1]}")
            if not threads.run_ready() and not ready:
                turns = 0
                while timers and timers[0][2].callback is None:
                    heapq.heappop(timers)
                timer_s, thread_s = timers[0][0] if timers else math.inf, threads.next_s()
                if timer_s < thread_s:
                    self.now_s = max(self.now_s, timer_s)
                elif thread_s == math.inf:
                    raise Stuck
                else:
                    self.now_s = max(self.now_s, thread_s)
                    threads.run_ready()
            while timers and timers[0][0] <= self.now_s:
                ready.append(heapq.heappop(timers)[2])
            for _ in range(len(ready)):
                step = ready.popleft()
                callback, context = step.callback, step.context
                if callback is None:
                    continue
                process = context.get(CURRENT, OUTSIDE)
                if process.held is not None:
                    process.held.append(partial(ready.append, step))
                elif process.step():
                    try:
                        context.run(callback, *step.args)
                    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - as asyncio does
                        self.call_exception_handler({"message": f"an exception in {callback}", "exception": error})

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(loop=self)
        future.process = CURRENT.get()
        return future

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """A process that has died is not blamed for an error that it would have fetched in its next step."""
        future = context.get("future")
        if not isinstance(future, _Future) or future.process.is_alive:
            super().call_exception_handler(context)

    def create_task(self, coro: Any, **named: Any) -> asyncio.Task[Any]:
        return Task(coro, loop=self, **named)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Step:
        timer = _Step(callback, args, copy_context() if context is None else context, when)
        heapq.heappush(self._timers, (when, next(self._order), timer))
        return timer

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Step:
        return self.call_at(self.after(delay), callback, *args, context=context)

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Step:
        step = _Step(callback, args, copy_context() if context is None else context)
        self._steps.append(step)
        return step

    call_soon_threadsafe = call_soon  # type: ignore[assignment]  # there is one thread

    async def create_server(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], host: object = None, port: int = 0, **_: object
    ) -> asyncio.AbstractServer:
        return self.network.listen(protocol_factory, port)

    async def create_connection(  # type: ignore[override]
        self,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        host: str = "",
        port: int = 0,
        *,
        sock: Any = None,
        **_: object,
    ) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        """`sock`: a `network.Connected`."""
        transport = await self.network.connect(protocol_factory, (host, port) if sock is None else sock.address)
        return transport, transport.get_protocol()

    async def subprocess_exec(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.SubprocessProtocol], *command: str, **_: object
    ) -> tuple[asyncio.SubprocessTransport, asyncio.SubprocessProtocol]:
        protocol = protocol_factory()
        return self.start_child(protocol, command), protocol

    async def sendfile(
        self, transport: Any, file: Any, offset: int = 0, count: int | None = None, *, fallback: bool = True
    ) -> int:
        assert count is not None
        data = os.pread(file.fileno(), count, offset)
        transport.write(data)
        return len(data)

    async def getaddrinfo(self, host: Any, port: Any, **named: Any) -> Any:
        """There are no names, only addresses."""
        return [(socket.AF_INET, named.get("type") or socket.SOCK_STREAM, 6, "", (host, port))]

    def add_signal_handler(  # type: ignore[override]
        self, sig: int, callback: Callable[..., object], *args: Any
    ) -> None:
        context = copy_context()
        self._signals[CURRENT.get(), sig] = lambda: self.call_soon(callback, *args, context=context)

    def remove_signal_handler(self, sig: int) -> bool:
        return self._signals.pop((CURRENT.get(), sig), None) is not None

    def signal(self, process: Process, sig: int) -> None:
        """Send it, as kill(2)."""
        self._signals[process, sig]()
