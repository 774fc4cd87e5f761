"""Seeds for tests in which the order of things is left to chance: a test that fails prints how it is repeated."""

from __future__ import annotations

import asyncio
import os
import random
import re
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, ParamSpec, TypeVar

from dfslib.runtime.system import EXECUTOR
from tests.fixtures.memory_engine import MemoryEngine

T = TypeVar("T")
P = ParamSpec("P")

VARIABLE = "DFS_SEED"
_STUCK_S = 300.0
SEED = os.environ.get(VARIABLE) or f"{random.randrange(1 << 32)}"
"""The seed of this run of the tests."""
IS_FIXED = bool(os.environ.get(VARIABLE))


def without_group(test: str) -> str:
    """Return a test's id without the `@group` that pytest-xdist appends."""
    return re.sub(r"@\w+$", "", test)


def seed_of(test: str) -> str:
    return f"{SEED} {without_group(test)}"


def chance() -> random.Random:
    """Return a generator whose sequence depends only on the running test and the seed of the run."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]  # the phase follows the id
    return random.Random(seed_of(test))


def memory_engine() -> MemoryEngine:
    """With interleavings as an engine with a thread and a disk has them."""
    return MemoryEngine(EXECUTOR, chance())


class _Here(ThreadPoolExecutor):
    """Does at once, in the thread that asks, what it is given."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        done: Future[T] = Future()
        try:
            done.set_result(fn(*args, **kwargs))
        except BaseException as error:  # noqa: BLE001 - for whoever waits
            done.set_exception(error)
        return done


def run(main: Coroutine[Any, Any, T]) -> T:
    """As `asyncio.run`, with nothing left to threads: the same seed gives the same run. One that gets stuck fails."""

    async def whole() -> T:
        asyncio.get_running_loop().set_default_executor(_Here())
        async with asyncio.timeout(_STUCK_S):
            return await main

    return asyncio.run(whole())
