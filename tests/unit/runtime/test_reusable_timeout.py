"""Each wait has its own limit, whatever the timer was set for."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from unittest.mock import patch

import pytest
import uvloop

from dfslib.runtime.reusable_timeout import ReusableTimeout
from tests.deadline import DEADLINE_S

SHORT_S = 0.01
LONG_S = 10 * DEADLINE_S


def with_timeout(test: Callable[[ReusableTimeout], Awaitable[None]]) -> None:
    async def run() -> None:
        async with asyncio.timeout(DEADLINE_S):
            await test(ReusableTimeout())
        task = asyncio.current_task()
        assert task is not None and task.cancelling() == 0

    asyncio.run(run())
    uvloop.run(run())


async def wait_in_vain(timeout: ReusableTimeout, seconds: float) -> None:
    with timeout.of(seconds):
        await asyncio.Event().wait()


@pytest.mark.parametrize("before_s", [SHORT_S / 2, LONG_S], ids=["behind a shorter limit", "behind a longer one"])
def test_a_wait_ends_at_its_limit(before_s: float) -> None:
    async def test(timeout: ReusableTimeout) -> None:
        with timeout.of(before_s):
            pass
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await wait_in_vain(timeout, SHORT_S)

    with_timeout(test)


def test_the_limit_of_a_wait_that_is_over_ends_nothing() -> None:
    async def test(timeout: ReusableTimeout) -> None:
        with timeout.of(SHORT_S):
            pass
        await asyncio.sleep(3 * SHORT_S)
        with timeout.of(SHORT_S):
            pass
        with timeout.of(LONG_S):
            await asyncio.sleep(3 * SHORT_S)

    with_timeout(test)


@pytest.mark.parametrize("seconds", [0, LONG_S], ids=["as the time ends", "before"])
def test_who_is_cancelled_stays_so(seconds: float) -> None:
    async def wait(timeout: ReusableTimeout) -> None:
        with timeout.of(seconds):
            try:
                await asyncio.sleep(SHORT_S)
            finally:
                task = asyncio.current_task()
                assert task is not None
                task.cancel()
                await asyncio.sleep(0)

    async def test(timeout: ReusableTimeout) -> None:
        waiting = asyncio.create_task(wait(timeout))
        await asyncio.wait([waiting])
        assert waiting.cancelled()

    with_timeout(test)


def test_waits_share_a_timer() -> None:
    async def test() -> None:
        loop, timeout = asyncio.get_running_loop(), ReusableTimeout()
        with patch.object(loop, "call_at", wraps=loop.call_at) as call_at:
            for _ in range(10):
                with timeout.of(LONG_S):
                    await asyncio.sleep(0)
        assert call_at.call_count == 1

    asyncio.run(test())
