"""Calls that an event loop hands to one thread."""

from __future__ import annotations

import asyncio
import threading
from functools import partial

import pytest

from dfslib.errors import NoSpace
from dfslib.runtime.system import EXECUTOR
from dfslib.runtime.worker_thread import WorkerThread
from tests.deadline import DEADLINE_S


def test_callers_get_what_is_returned_or_raised_in_another_thread() -> None:
    def fail() -> None:
        raise NoSpace

    async def test() -> None:
        worker = WorkerThread(EXECUTOR, "tested")
        async with asyncio.timeout(DEADLINE_S):
            with pytest.raises(NoSpace):
                await worker.call(fail)
            thread = await worker.call(threading.current_thread)
        worker.close()
        assert thread.name == "tested"
        assert not thread.is_alive()

    asyncio.run(test())


def test_calls_are_run_in_order_also_where_nobody_waits_any_more(caplog: pytest.LogCaptureFixture) -> None:
    may_go_on = threading.Event()
    done: list[int] = []

    async def test() -> None:
        worker = WorkerThread(EXECUTOR, "tested")
        worker.call(partial(may_go_on.wait, DEADLINE_S)).cancel()
        worker.call(partial(done.append, 1)).cancel()
        last = worker.call(partial(done.append, 2))
        may_go_on.set()
        worker.close()
        assert done == [1, 2]
        await last

    asyncio.run(test())
    assert not caplog.records


def test_a_call_behind_the_end_is_refused_and_not_left_waiting() -> None:
    async def test() -> None:
        worker = WorkerThread(EXECUTOR, "tested")
        worker.close()
        with pytest.raises(RuntimeError):
            worker.call(int)

    asyncio.run(test())
