"""Tasks with an owner: all have ended when it has."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import threading
from collections.abc import Generator

import pytest

from dfslib.errors import NoSpace, Unavailable
from dfslib.runtime.tasks import HeldRequest, Tasks, for_each
from tests.deadline import DEADLINE_S


def test_a_task_that_has_just_ended_is_not_waited_for() -> None:
    async def run() -> None:
        tasks = Tasks()
        task = tasks.spawn(asyncio.sleep(0), "short")
        for _ in range(2):
            await asyncio.sleep(0)
        assert task.done()
        await tasks.close()

    asyncio.run(run())


def test_what_ending_tasks_begin_has_ended_too() -> None:
    async def run() -> None:
        tasks = Tasks()
        ended: list[str] = []

        async def work(generations: int) -> None:
            try:
                await asyncio.sleep(3600)
            finally:
                ended.append(f"{generations} left")
                if generations:
                    tasks.spawn(begun(generations - 1), "of its end")

        async def begun(generations: int) -> None:
            await work(generations)

        tasks.spawn(work(1), "work")
        await asyncio.sleep(0)
        await tasks.close()
        assert ended[0] == "1 left"
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(run())


def test_a_held_request_may_fail_behind_the_end_of_its_caller() -> None:
    """The namenode may be away when a node stops: nobody is to be told of that."""
    told: list[object] = []

    async def run() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
        held, has_begun, is_broken = HeldRequest(), asyncio.Event(), asyncio.Event()

        async def request() -> None:
            has_begun.set()
            await is_broken.wait()
            raise Unavailable("the namenode does not answer")

        caller = asyncio.create_task(held.answer(request()))
        await has_begun.wait()
        caller.cancel()
        await asyncio.wait([caller])
        (left,) = asyncio.all_tasks() - {asyncio.current_task()}
        is_broken.set()
        await asyncio.wait([left])

    asyncio.run(run())
    gc.collect()
    assert told == []


@pytest.mark.parametrize(
    ("failing", "wanted"),
    [
        ("", ["made 0", "took 0", "made 1", "took 1", "closed"]),
        ("made 1", ["made 0", "took 0", "made 1", "closed"]),
        ("took 0", ["made 0", "took 0", "closed"]),
    ],
)
def test_each_item_is_taken_before_the_next_is_made(failing: str, wanted: list[str]) -> None:
    steps: list[str] = []

    def step(name: str) -> None:
        steps.append(name)
        if name == failing:
            raise NoSpace

    def make() -> Generator[int, None, None]:
        try:
            for number in range(2):
                step(f"made {number}")
                yield number
        finally:
            step("closed")

    async def take(number: int) -> None:
        step(f"took {number}")

    items = make()
    with pytest.raises(NoSpace) if failing else contextlib.nullcontext():
        asyncio.run(for_each(items, take))
    assert steps == wanted


def test_items_whose_taker_is_cancelled_are_closed_once_the_thread_is_out_of_them() -> None:
    async def run() -> None:
        loop, may_go_on, closed = asyncio.get_running_loop(), threading.Event(), asyncio.Event()

        def make() -> Generator[int, None, None]:
            try:
                loop.call_soon_threadsafe(task.cancel)
                assert may_go_on.wait(DEADLINE_S)
                yield 1
            finally:
                closed.set()

        items = make()
        task = asyncio.create_task(for_each(items, asyncio.sleep))
        await asyncio.wait([task])
        assert task.cancelled()
        assert not closed.is_set()
        may_go_on.set()
        await asyncio.wait_for(closed.wait(), DEADLINE_S)

    asyncio.run(run())
