"""The rates of `dfs top`."""

from __future__ import annotations

from dfslib.cli.top import rows_between
from dfslib.client.results import ClientCounters, Traffic


def sample(uptime_s, **read_bytes):
    return Traffic(uptime_s, tuple(ClientCounters(id, "", 0, size, 0, "") for id, size in read_bytes.items()), ())


def rates(before, now):
    return [(row.id, row.read_bytes_per_s) for row in rows_between(before, now)]


def test_the_busiest_client_comes_first():
    assert rates(sample(10, a=900, b=0), sample(12, a=902, b=100, c=10)) == [("b", 50), ("c", 5), ("a", 1)]


def test_counters_that_restart_give_no_negative_rate():
    assert rates(sample(10, a=900), sample(2, a=1000)) == [("a", 500)]
    assert rates(sample(10, a=900), sample(12, a=10)) == [("a", 5)]
