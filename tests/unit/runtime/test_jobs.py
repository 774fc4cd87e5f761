"""The runner of periodic jobs."""

import asyncio

import pytest

from dfslib.errors import NoSpace, Unavailable
from dfslib.runtime.jobs import Jobs
from dfslib.runtime.tasks import Tasks
from tests.deadline import DEADLINE_S


def run_until(jobs, done, **options):
    """Run the jobs until the event `done` is set, and check that closing their owner ends them."""

    async def run():
        tasks = Tasks()
        jobs.start(tasks, **options)
        async with asyncio.timeout(DEADLINE_S):
            await done.wait()
            await tasks.close()
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(run())


def test_repeated_error_is_logged_once_and_the_job_continues(caplog):
    outcomes = [NoSpace("full"), NoSpace("full"), None, NoSpace("full"), KeyError(1), KeyError(1), Unavailable("away")]
    jobs, done = Jobs(), asyncio.Event()

    async def work():
        if not outcomes:
            done.set()
        elif (error := outcomes.pop(0)) is not None:
            raise error

    jobs.add("work", work, 0)
    run_until(jobs, done)
    logged = [(record.levelname, record.exc_info is not None) for record in caplog.records]
    assert logged == [("ERROR", False), ("ERROR", False), ("ERROR", True), ("WARNING", False)]


def test_round_that_fails_while_it_is_cancelled_is_the_last():
    jobs, began, rounds = Jobs(), asyncio.Event(), []

    async def work():
        try:
            rounds.append(None)
            began.set()
            await asyncio.sleep(3600)
        finally:
            raise OSError("cannot remove the file")

    jobs.add("work", work, 0)
    run_until(jobs, began)
    assert len(rounds) == 1


def test_rounds_are_skipped_while_they_may_not_run_and_a_stuck_job_delays_no_other():
    checks, seen, done = [], [], asyncio.Event()
    jobs = Jobs()

    async def work():
        seen.append(len(checks))
        if len(seen) == 3:
            done.set()

    jobs.add("stuck", asyncio.Event().wait, 0)
    jobs.add("work", work, 0)
    run_until(jobs, done, may_run=lambda: checks.append(None) or len(checks) > 6)
    assert seen[0] > 6


def test_run_once_returns_the_result_and_raises_the_error():
    async def fail():
        raise NoSpace("full")

    jobs = Jobs()
    jobs.add("count", lambda: asyncio.sleep(0, 7), 3600)
    jobs.add("fail", fail, 3600)
    assert asyncio.run(jobs.run_once("count")) == 7
    with pytest.raises(NoSpace):
        asyncio.run(jobs.run_once("fail"))
    with pytest.raises(ValueError, match="already a job"):
        jobs.add("count", fail, 1)
