"""What each client may ask for: never more than his share, never kept from it, and nobody is remembered for long."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dfslib.errors import LimitReached
from dfslib.namenode.access.limits import BYTES, REQUESTS, SESSIONS, Limits
from dfslib.namenode.sessions.session import Session
from dfslib.runtime.rates import Rate, rate_limit_key
from tests.deadline import DEADLINE_S


class Time:
    def __init__(self) -> None:
        self.now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


def limits(requests: int = 0, data: int = 0, sessions: int = 0) -> tuple[Limits, Time, Counter[str]]:
    """With the clock, and the refusals."""
    made = Limits(requests, data, sessions, time := Time())
    return made, time, made.refusals


@given(
    st.integers(1, 50),
    st.lists(st.tuples(st.floats(0, 3), st.integers(1, 5)), min_size=1, max_size=60),
    st.sampled_from([0.0, 1.0, 5.0]),
)
def test_nobody_has_more_than_his_share_in_any_time(
    most: int, asked: list[tuple[float, int]], patience_s: float
) -> None:
    time = Time()
    rate = Rate(most, time)
    had: list[tuple[float, int]] = []
    for pause_s, amount in asked:
        time.now_s += pause_s
        wait_s = rate.take("a", amount, patience_s)
        if wait_s <= patience_s:
            had.append((time.now_s + max(0.0, wait_s), amount))
    for first, (begin_s, _) in enumerate(had):
        total = 0
        for at_s, amount in had[first:]:
            assert total <= most * (at_s - begin_s + 1.0) + 1e-6, "what was had before this one"
            total += amount


@given(st.integers(1, 1000), st.lists(st.floats(1, 3), max_size=60))
def test_who_asks_for_his_share_never_waits(most: int, pauses: list[float]) -> None:
    time = Time()
    rate = Rate(most, time)
    for pause in pauses:
        assert rate.take("a", 1, 0.0) <= 0
        time.now_s += pause / most


def test_who_asks_for_too_much_waits_a_moment_and_is_refused_then() -> None:
    all_of_them, time, refused = limits(requests=8)
    waits = []
    with pytest.raises(LimitReached, match="more than 8 requests a second") as error:
        while True:
            waits.append(all_of_them.ask("a"))
    assert len(waits) == 17, "a burst, and what is done within a second"
    assert waits[8:] == [number / 8 for number in range(9)]
    assert error.value.retry_after_s == 2
    assert all_of_them.ask("b") <= 0
    assert all_of_them.ask("") == 0
    time.now_s += error.value.retry_after_s
    assert all_of_them.ask("a") <= 0
    assert refused == {REQUESTS: 1}


def test_a_mount_is_never_refused_and_leaves_something_for_the_others_of_its_owner() -> None:
    all_of_them, time, refused = limits(requests=1)
    assert max(all_of_them.slow("a") for _ in range(1000)) == 5
    time.now_s += 6
    assert all_of_them.ask("a") <= 0
    assert refused == {}


def test_a_session_that_rests_takes_no_requests() -> None:
    async def work() -> None:
        session = Session("1", "mount", 0.0)
        assert await session.wait_for_capacity(0)
        session.throttle(0.1)
        assert not await session.wait_for_capacity(0)
        assert await session.wait_for_capacity(DEADLINE_S)

    asyncio.run(work())


def test_those_who_pay_no_more_are_forgotten() -> None:
    time = Time()
    rate = Rate(10, time)
    for number in range(100_000):
        rate.take(str(number), 1, 0.0)
        time.now_s += 0.001
    assert len(rate) <= 1 << 12


def test_a_large_file_keeps_nobody_out_for_long() -> None:
    async def work() -> None:
        all_of_them, time, refused = limits(data=1000)
        await all_of_them.send("a", 1 << 60, "bytes=0-9")
        await all_of_them.send("a", 1 << 60, "bytes=x")
        await all_of_them.send("a", 1 << 60, None)
        with pytest.raises(LimitReached) as error:
            await all_of_them.send("a", 1, None)
        assert error.value.retry_after_s <= 10
        await all_of_them.send("b", 1, None)
        time.now_s += error.value.retry_after_s
        await all_of_them.send("a", 1, None)
        assert refused == {BYTES: 1}

    asyncio.run(work())


def test_a_body_comes_whole() -> None:
    async def body() -> AsyncIterator[bytes]:
        for number in range(20):
            yield bytes([number]) * 100

    async def work() -> None:
        all_of_them, _, refused = limits(data=100_000)
        assert b"".join([piece async for piece in all_of_them.receive("a", body())]) == b"".join(
            [piece async for piece in body()]
        )
        assert refused == {}

    asyncio.run(work())


def test_sessions_that_begin_at_the_same_time_count_too() -> None:
    all_of_them, _, refused = limits(sessions=2)
    with all_of_them.beginning("a", ["b", "b", "a"]):
        with pytest.raises(LimitReached, match="DFS_LIMIT_SESSIONS"), all_of_them.beginning("a", ["b", "b", "a"]):
            pytest.fail("it began")
        with all_of_them.beginning("", [""] * 9):
            pass
    with all_of_them.beginning("a", ["a"]):
        pass
    assert refused == {SESSIONS: 1}


def test_the_log_has_a_line_a_minute_for_each(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "dfs.audit")
    all_of_them, time, refused = limits(sessions=1)

    def refuse(payer: str) -> None:
        with pytest.raises(LimitReached), all_of_them.beginning(payer, [payer]):
            pytest.fail("it began")

    for _ in range(120):
        refuse("a")
        time.now_s += 1
    refuse("b")
    assert [record.getMessage().split()[2] for record in caplog.records] == ["who=a", "who=a", "who=b"]
    assert refused.total() == 121


@pytest.mark.parametrize(
    ("address", "payer"),
    [
        ("10.0.0.1", "10.0.0.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::"),
        ("2001:db8:1:2::9", "2001:db8:1:2::"),
        ("fe80::1%eth0", "fe80::"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("", ""),
    ],
)
def test_a_network_of_ipv6_is_one_client(address: str, payer: str) -> None:
    assert rate_limit_key(address) == payer
