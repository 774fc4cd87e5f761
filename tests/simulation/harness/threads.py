"""Threads of which one runs at a time, until it waits: the same seed gives the same order.

They all live in the one thread that there is, and change places where they wait. What is here has the names and the
meaning of `threading`, `queue` and `concurrent.futures`, as far as DFS uses them.
"""

from __future__ import annotations

import heapq
import itertools
import math
import random
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from concurrent.futures import ThreadPoolExecutor as RealPool
from contextvars import Context, copy_context
from functools import partial
from queue import Empty
from typing import Any, Final, ParamSpec, TypeVar

from greenlet import getcurrent, greenlet

from tests.simulation.harness.loop import SimulatedLoop
from tests.simulation.harness.processes import CURRENT, OUTSIDE, Process

P = ParamSpec("P")
T = TypeVar("T")
_BEGIN_S: Final = 1e-3
"""The longest that a thread takes to begin."""


class _Waited:
    """What threads wait for, and whoever changes it tells that."""

    def __init__(self) -> None:
        self.runners: list[_Runner] = []

    def changed(self) -> None:
        """Whoever waits for it is to look again."""
        _scheduler.looking += self.runners


class _Runner:
    """What runs as a thread. Nothing ends it: what is left of a process that has died is kept as it is."""

    def __init__(self, job: Callable[[], object], process: Process, begin_s: float) -> None:
        self.job = job
        self.carrier: greenlet | None = None
        """What it runs on, from its beginning to its end."""
        self.process = process
        self.turn = 0
        """Who waits longer goes on first."""
        self.until: Callable[[], object] = _never
        """What it waits for, and how long at most."""
        self.until_s: float | None = begin_s
        self.waits_for: _Waited | None = None

    def can_go_on(self, now_s: float) -> bool:
        if not self.process.is_alive:
            return False
        return bool(self.until()) or (self.until_s is not None and self.until_s <= now_s)


class Scheduler:
    """All threads of all processes."""

    def __init__(self, loop: SimulatedLoop, chance: random.Random) -> None:
        self._loop = loop
        self._hub = getcurrent()
        """Where the event loop runs."""
        self._chance = chance
        self._waiting: dict[int, _Runner] = {}
        """By their turns; with those of processes that have died."""
        self._turns = itertools.count(1)
        self._timers: list[tuple[float, int]] = []
        """When those want to go on that wait no longer, and their turns. Some have gone on since."""
        self._running: _Runner | None = None
        self.me: object = self._hub
        """Who runs, for locks to know their owners by."""
        self._idle: list[greenlet] = []
        """Carriers whose threads have ended. A new one has the system map memory for its frames."""
        self.looking: list[_Runner] = []
        """Something has changed that they wait for."""

    def start(self, job: Callable[[], object], context: Context | None = None) -> None:
        """Have a thread do it, soon."""
        run = copy_context() if context is None else context
        begin_s = self._loop.now_s + self._chance.random() * _BEGIN_S
        self._wait(_Runner(partial(run.run, job), run.get(CURRENT, OUTSIDE), begin_s))

    def run_ready(self) -> bool:
        now_s, timers = self._loop.now_s, self._timers
        if not self.looking and not (timers and timers[0][0] <= now_s):
            return False
        turns = [runner.turn for runner in self.looking] if self.looking else []
        self.looking = []
        while timers and timers[0][0] <= now_s:
            turns.append(heapq.heappop(timers)[1])
        ready = []
        for turn in sorted(set(turns)) if len(turns) > 1 else turns:
            if (runner := self._waiting.get(turn)) is not None and runner.can_go_on(now_s):
                ready.append(runner)
        for runner in ready:  # one may take what the next has waited for
            if (runner is ready[0] or runner.can_go_on(now_s)) and runner.process.step():
                self._go_on(runner)
        return bool(ready)

    def next_s(self) -> float:
        timers = self._timers
        while timers:
            until_s, turn = timers[0]
            if (runner := self._waiting.get(turn)) is not None and runner.process.is_alive:
                return until_s
            heapq.heappop(timers)
        return math.inf

    def _wait(self, runner: _Runner) -> None:
        runner.turn = next(self._turns)
        self._waiting[runner.turn] = runner
        if runner.waits_for is not None:
            runner.waits_for.runners.append(runner)
        if runner.until_s is not None:
            heapq.heappush(self._timers, (runner.until_s, runner.turn))

    def wait(
        self, until: Callable[[], object], timeout_s: float | None = None, waits_for: _Waited | None = None
    ) -> bool:
        """Wait in the thread that calls; whether it has come. Only what is waited for can make it so."""
        if until():
            return True
        runner = self._running
        if runner is None:
            self._wait_on_the_loop(until)
            return True
        runner.until, runner.waits_for = until, waits_for
        runner.until_s = None if timeout_s is None else self._loop.after(max(0.0, timeout_s))
        self._hub.switch()
        return bool(until())

    def sleep(self, seconds: float) -> None:
        """What the disk takes, too: others run meanwhile."""
        if self._running is not None:
            self.wait(_never, seconds)

    def leave(self) -> None:
        """In a child process, where no other thread goes on: whoever calls sleeps no more."""
        self._running = None

    def _wait_on_the_loop(self, until: Callable[[], object]) -> None:
        """The loop's own thread waits for a lock: the process stands still, and threads go on, first of all the one
        that sleeps with the lock. The process does not end meanwhile, in the middle of this step."""
        process = CURRENT.get()
        dies_after, process.dies_after = process.dies_after, -1
        while not until():
            if not self.run_ready():
                sleeping = (one for one in self._waiting.values() if one.process.is_alive and one.until_s is not None)
                # In turns, not by their times: no time passes here, and one that sleeps again would always be first.
                first = min(sleeping, key=lambda one: (one.process is not process, one.turn), default=None)
                if first is None:
                    raise RuntimeError("the event loop waits for a lock that nobody is going to release")
                self._go_on(first)
        process.dies_after = dies_after

    def _go_on(self, runner: _Runner) -> None:
        del self._waiting[runner.turn]
        if runner.waits_for is not None:
            runner.waits_for.runners.remove(runner)
        self.me = self._running = runner
        if runner.carrier is None:
            runner.carrier = self._idle.pop() if self._idle else greenlet(self._carry, self._hub)
        runner.carrier.switch()
        self.me, self._running = self._hub, None
        if runner.carrier is not None:
            self._wait(runner)

    def _carry(self) -> None:
        """One thread after the other."""
        while True:
            self._run_to_end()
            self._idle.append(getcurrent())
            self._hub.switch()

    def _run_to_end(self) -> None:
        runner = self._running
        assert runner is not None
        runner.job()
        runner.carrier = None


def _never() -> bool:
    return False


_scheduler: Scheduler


def use(scheduler: Scheduler) -> None:
    """The scheduler of this process' one simulation."""
    global _scheduler
    _scheduler = scheduler


def sleep(seconds: float) -> None:
    _scheduler.sleep(seconds)


class RLock(_Waited):
    def __init__(self) -> None:
        super().__init__()
        self._owner: object = None
        self._count = 0

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        me = _scheduler.me
        if (
            self._owner is not None
            and self._owner is not me
            and (
                not blocking or not _scheduler.wait(lambda: self._owner is None, None if timeout < 0 else timeout, self)
            )
        ):
            return False
        self._owner = me
        self._count += 1
        return True

    def release(self) -> None:
        self._count -= 1
        if not self._count:
            self._owner = None
            if self.runners:
                self.changed()

    def __enter__(self) -> bool:
        if self._owner is not None:
            return self.acquire()
        self._owner, self._count = _scheduler.me, 1
        return True

    def __exit__(self, *_: object) -> None:
        self.release()

    def give_up(self) -> int:
        """However often it is held; `take_back` holds it as often."""
        count, self._count, self._owner = self._count, 0, None
        self.changed()
        return count

    def take_back(self, count: int) -> None:
        self.acquire()
        self._count = count


class Lock(RLock):
    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._owner is _scheduler.me and blocking and timeout < 0:
            raise RuntimeError("a thread waits for itself")
        return self._owner is None and super().acquire() if not blocking else super().acquire(True, timeout)

    def locked(self) -> bool:
        return self._owner is not None


class Condition(_Waited):
    def __init__(self, lock: RLock | None = None) -> None:
        super().__init__()
        self._lock = lock or RLock()
        self._waits: deque[list[bool]] = deque()
        self.acquire, self.release = self._lock.acquire, self._lock.release

    def __enter__(self) -> bool:
        return self._lock.__enter__()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait(self, timeout: float | None = None) -> bool:
        told = [False]
        self._waits.append(told)
        count = self._lock.give_up()
        try:
            return _scheduler.wait(lambda: told[0], timeout, self)
        finally:
            self._lock.take_back(count)

    def wait_for(self, predicate: Callable[[], T], timeout: float | None = None) -> T:
        while not (result := predicate()):
            if not self.wait(timeout):
                return predicate()
        return result

    def notify(self, n: int = 1) -> None:
        for _ in range(min(n, len(self._waits))):
            self._waits.popleft()[0] = True
            self.changed()

    def notify_all(self) -> None:
        self.notify(len(self._waits))


class Event(_Waited):
    def __init__(self) -> None:
        super().__init__()
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self.changed()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        return _scheduler.wait(self.is_set, timeout, self)


class BoundedSemaphore(_Waited):
    def __init__(self, value: int = 1) -> None:
        super().__init__()
        self._value = value

    def acquire(self, blocking: bool = True) -> bool:
        if blocking:
            _scheduler.wait(lambda: self._value, waits_for=self)
        elif not self._value:
            return False
        self._value -= 1
        return True

    def release(self) -> None:
        self._value += 1
        self.changed()


class Thread:
    def __init__(self, *, target: Callable[..., object], name: str = "") -> None:
        self._target = target
        self.name = name
        self._ended = Event()

    def start(self) -> None:
        _scheduler.start(self._run)

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self._ended.set()

    def join(self, timeout: float | None = None) -> None:
        self._ended.wait(timeout)


class SimpleQueue(_Waited):
    def __init__(self) -> None:
        super().__init__()
        self._items: deque[Any] = deque()

    def put(self, item: object) -> None:
        self._items.append(item)
        self.changed()

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        if not self._items and not (block and _scheduler.wait(lambda: self._items, timeout, self)):
            raise Empty
        return self._items.popleft()

    def get_nowait(self) -> Any:
        return self.get(block=False)


class ThreadPoolExecutor(RealPool):
    """`max_workers` jobs at a time."""

    def __init__(self, max_workers: int = 32) -> None:
        super().__init__(1)  # of which nothing is used
        self._ended = _Waited()
        self._free = self._all = max_workers
        self._jobs: deque[tuple[Callable[[], None], Context]] = deque()

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()

        def job() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    result = fn(*args, **kwargs)
                except BaseException as error:  # noqa: BLE001 - for whoever waits
                    future.set_exception(error)
                else:
                    future.set_result(result)
            self._free += 1
            self._begin()
            self._ended.changed()

        self._jobs.append((job, copy_context()))
        self._begin()
        return future

    def _begin(self) -> None:
        if self._jobs and self._free:
            self._free -= 1
            _scheduler.start(*self._jobs.popleft())

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        if wait:
            _scheduler.wait(lambda: not self._jobs and self._free == self._all, waits_for=self._ended)
