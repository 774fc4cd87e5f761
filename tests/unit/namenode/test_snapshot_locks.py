"""Locked snapshots and their clock, on a real tree with a fake clock."""

from __future__ import annotations

from functools import partial

import pytest

from dfslib.errors import InvalidArgument, NotPermitted
from dfslib.model import ROOT
from dfslib.namenode.api.http.history.versions import by_names
from dfslib.namenode.history.schedules.retention import DAY_NS, HOUR_NS, MINUTE_NS
from dfslib.namenode.history.schedules.schedule import SetSchedule
from dfslib.namenode.history.snapshots import locks, purging, table
from dfslib.namenode.history.snapshots.table import Kind
from dfslib.runtime.clocks import Clock
from dfslib.tree import lock_clock, records
from dfslib.tree.link import link
from tests.interleaving import chance
from tests.unit.namenode.test_schedules import YEAR_NS, on_a_tree


def new_ticker(tree):
    return lock_clock.Ticker(tree.raw, Clock(lambda: tree.now_ns, lambda: tree.now_s))


async def serve(tree, ticker, for_ns):
    for _ in range(for_ns // MINUTE_NS):
        await tree.run(MINUTE_NS, busy=False, step_ns=MINUTE_NS)
        await ticker.run_once()


async def take_locked(tree, directory, length_ns, expires_ns=0):
    def take(txn):
        made = table.take(txn, records.get_attr(txn, directory), b"v", Kind.NAMED, tree.now_ns, expires_ns)
        return locks.lock(txn, made, length_ns, tree.now_ns)

    return await tree.raw.transact(take)


@on_a_tree
async def test_no_lock_ends_early_through_stalls_restarts_and_jumps(tree, _):
    random, tickers, ends, true_s = chance(), [new_ticker(tree)], {}, 0.0
    for _ in range(3000):
        step_s = random.choice([0.1, 0.5, 0.5, 7, 61, 200])
        true_s, tree.now_s = true_s + step_s, tree.now_s + step_s
        tree.now_ns += random.choice([0, 0, YEAR_NS // 12, -YEAR_NS // 12])
        if random.random() < 0.02:
            tickers = [tickers[-1], new_ticker(tree)]  # the previous leader may lead again
        await random.choice(tickers).run_once()
        reading = tree.raw.read(lock_clock.read)
        assert all(reading.holds(end_ns) for end_ns, due_s in ends.items() if true_s < due_s)
        if random.random() < 0.03:
            length_s = random.choice([1, 30, 600, 601, 3000])
            end_ns = await tree.raw.transact(partial(lock_clock.begin, length_ns=length_s * 10**9, wall_ns=tree.now_ns))
            ends[end_ns] = true_s + length_s
    assert not reading.holds(min(ends))


@on_a_tree
async def test_an_expired_snapshot_stays_until_its_lock_ends_and_the_clock_then_stops(tree, team):
    await take_locked(tree, team, HOUR_NS, tree.now_ns + MINUTE_NS)
    ticker = new_ticker(tree)
    await serve(tree, ticker, HOUR_NS)
    assert tree.snapshots(Kind.NAMED)
    await serve(tree, ticker, 5 * MINUTE_NS)
    assert not tree.snapshots(Kind.NAMED)
    commit = tree.raw.history.head.number
    await serve(tree, ticker, 10 * MINUTE_NS)
    assert tree.raw.history.head.number == commit


@on_a_tree
async def test_a_locked_automatic_snapshot_becomes_a_named_one(tree, _):
    await tree.run(10 * MINUTE_NS, busy=True)
    oldest = tree.snapshots()[0]
    await tree.raw.transact(lambda txn: locks.lock(txn, oldest, 30 * DAY_NS, tree.now_ns))
    await tree.run(9 * DAY_NS, busy=True, step_ns=2 * HOUR_NS)
    assert [one.generation for one in tree.snapshots(Kind.NAMED)] == [oldest.generation]


@on_a_tree
async def test_a_schedule_rotates_only_snapshots_whose_lock_has_ended(tree, team):
    async def set_schedule(kept, lock_ns):
        change = SetSchedule(by_names([b"team"]), {Kind.HOURLY: kept}, lock_ns)
        await tree.change(lambda txn: change.run(txn, tree.now_ns))

    await set_schedule(5, 2 * HOUR_NS)
    (first,) = await tree.take_due(team, b"/team")
    await set_schedule(1, 0)
    for _ in range(5):  # only the wall clock advances
        (last,) = await tree.take_due(team, b"/team", HOUR_NS)
    assert tree.snapshots(Kind.HOURLY) == [first, last]
    await serve(tree, new_ticker(tree), 2 * HOUR_NS + 3 * MINUTE_NS)
    assert await tree.take_due(team, b"/team") == tree.snapshots(Kind.HOURLY)
    with pytest.raises(InvalidArgument, match="would keep 2400 snapshots, because each stays until its lock ends"):
        await set_schedule(1, 100 * DAY_NS)


@on_a_tree
async def test_a_purge_refuses_a_locked_file_under_any_name(tree, team):
    async def purge(*path):
        search, count = tree.raw.read(partial(purging.Search, names=path)), 0
        while not search.is_done:
            count += (await tree.raw.transact(partial(purging.purge, files=tree.raw.read(search.step))))[0]
        return count

    await tree.make(b"other")
    await take_locked(tree, team, DAY_NS)
    await tree.change(lambda txn: link(txn, records.get_dentry(txn, team, b"file").ino, ROOT, b"alias", tree.now_ns))
    await tree.remove(b"team")
    for path in ([b"alias"], [b"team", b"file"]):
        with pytest.raises(NotPermitted, match="'v' is locked until 2030-01-31"):
            await purge(*path)
    assert await purge(b"other") == 1
