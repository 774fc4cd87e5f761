"""Work that begins at once behaves as that of any task: in timeouts, cancellations, and beside others who wait."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest
import uvloop

from dfslib.runtime.eager_tasks import EagerTasks
from tests.deadline import DEADLINE_S


def with_tasks(test: Callable[[EagerTasks], Awaitable[None]]) -> None:
    async def run() -> None:
        tasks = EagerTasks()
        async with asyncio.timeout(DEADLINE_S):
            await test(tasks)
        await tasks.close()
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(run())
    uvloop.run(run())


async def start(tasks: EagerTasks, *works: Coroutine[Any, Any, None], then: Callable[[Any], object] = id) -> list[Any]:
    """In one callback of the loop; `then` is given each task in that step."""
    loop = asyncio.get_running_loop()
    started: asyncio.Future[list[Any]] = loop.create_future()

    def begin() -> None:
        started.set_result([tasks.start(work) for work in works])
        for task in started.result():
            then(task)

    loop.call_soon(begin)
    return await started


async def wait(awaited: Awaitable[object], ends: list[object], limit_s: float | None = None) -> None:
    try:
        async with asyncio.timeout(limit_s):
            ends.append(await awaited)
    except (TimeoutError, asyncio.CancelledError) as error:
        ends.append(type(error))


def test_work_that_never_waits_needs_no_task_and_leaves_no_timeout_behind() -> None:
    async def run(tasks: EagerTasks) -> None:
        ends: list[object] = []
        done: asyncio.Future[int] = asyncio.Future()
        done.set_result(1)
        first, second = await start(tasks, wait(done, ends, 0), wait(asyncio.sleep(0.01, 2), ends))
        await second
        assert (first, ends) == (None, [1, 2])

    with_tasks(run)


@pytest.mark.parametrize("limit_s", [0, 0.01])
def test_a_timeout_ends_its_own_work_alone(limit_s: float) -> None:
    async def run(tasks: EagerTasks) -> None:
        ends: list[object] = []
        later: asyncio.Future[int] = asyncio.Future()
        late, *others = await start(tasks, wait(asyncio.Future(), ends, limit_s), wait(later, ends), wait(later, ends))
        await late
        later.set_result(1)
        await asyncio.gather(*others)
        assert ends == [TimeoutError, 1, 1]

    with_tasks(run)


def test_work_is_cancelled_before_its_task_has_run() -> None:
    async def run(tasks: EagerTasks) -> None:
        ends: list[object] = []
        never: asyncio.Future[int] = asyncio.Future()
        works = wait(never, ends), wait(asyncio.sleep(0), ends)
        await asyncio.gather(*await start(tasks, *works, then=asyncio.Task.cancel))
        assert never.cancelled()
        assert ends == [asyncio.CancelledError] * 2

    with_tasks(run)


def test_what_is_waited_for_comes_before_the_task_has_run() -> None:
    async def run(tasks: EagerTasks) -> None:
        ends: list[object] = []
        soon: asyncio.Future[int] = asyncio.Future()
        await asyncio.gather(*await start(tasks, wait(soon, ends), then=lambda _: soon.set_result(1)))
        assert ends == [1]

    with_tasks(run)
