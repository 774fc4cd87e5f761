"""The times that `dfs undelete --at` accepts and refuses."""

from __future__ import annotations

import time
from datetime import datetime

import pytest

from dfslib.cli.moments import parse_moment

NOW_S = datetime.fromisoformat("2027-01-09T15:00:00+01:00").timestamp()


@pytest.fixture(autouse=True)
def _central_european_time():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "minutes_ago"),
    [
        ("now", 0), ("2 hours ago", 120), ("90m", 90), ("1h30m ago", 90), ("an hour ago", 60), ("5 min", 5),
        ("1 Day 2 hours ago", 1560), ("1.5 hours ago", 90), ("a week ago", 10080), ("yesterday", 1440),
        ("yesterday 14:30", 1470), ("today at 9:00", 360), ("14:30", 30), ("2027-01-09 14:30", 30),
        ("2027-01-09T14:30:00", 30), ("2027-01-09T13:30Z", 30), ("2027-01-09 13:30 UTC", 30),
        ("2027-01-09T08:30:00-05:00", 30), ("20270109T133000Z", 30),
    ],
)  # fmt: skip
def test_times_as_people_type_them(text, minutes_ago):
    assert parse_moment(text, NOW_S) == NOW_S - 60 * minutes_ago


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("90", "add a unit"), ("2027-01-08", "add the time of day"), ("today", "add the time of day"),
        ("01/02/2027 10:00", "year-month-day"), ("8.1.27", "ambiguous"), ("1M", "m for minutes"),
        ("2026-10-25 02:30", "occurred twice"), ("2026-03-29 02:30", "did not occur"), ("15:01", "future"),
        ("2027-02-30 10:00", "not a valid time"), ("25:00", "not a valid time"), ("", "not a time"),
        ("2 months ago", "not a time"), ("1 2 hours ago", "not a time"), ("-2h", "not a time"),
        ("2027-01-09 14:30 CET", "not a time"), ("9999w", "before 1970"), ("in 2 hours", "not a time"),
    ],
)  # fmt: skip
def test_unclear_times_are_refused(text, reason):
    with pytest.raises(ValueError, match=reason):
        parse_moment(text, NOW_S)
