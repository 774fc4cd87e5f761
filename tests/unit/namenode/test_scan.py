"""The resumable scan: every key that stays is seen once, in steps that keep their limits."""

import itertools
from types import SimpleNamespace

import pytest

from dfslib.tree.transactions.scan import Scan, StepLimits


def store(*keys):
    """Return a set of keys, and a transaction that reads it."""
    stored = set(keys)
    return stored, SimpleNamespace(scan=lambda start, end: ((key, b"") for key in sorted(stored) if start <= key < end))


def step(scan, txn):
    return [key for key, _ in scan.step(txn)]


def steps(scan, txn):
    found = []
    while not scan.is_finished:
        found.append(step(scan, txn))
    return found


KEYS = b"a1", b"a2", b"a3", b"b1", b"c1", b"c2", b"d1"
TWO = StepLimits(keys=2)


def test_prefixes_are_read_in_the_given_order_and_other_keys_are_skipped():
    _, txn = store(*KEYS)
    assert steps(Scan([b"c", b"x", b"a"], float, TWO), txn) == [[b"c1", b"c2"], [b"a1", b"a2"], [b"a3"]]


def test_in_turns_a_long_range_does_not_delay_the_next():
    _, txn = store(*KEYS)
    assert steps(Scan([b"a", b"b"], float, TWO, in_turns=True), txn) == [[b"a1", b"a2"], [b"b1", b"a3"], []]


def test_changes_between_steps_neither_repeat_nor_hide_other_keys():
    stored, txn = store(*KEYS)
    scan = Scan([b"a", b"c"], float, TWO)
    assert step(scan, txn) == [b"a1", b"a2"]
    stored ^= {b"a0", b"a2", b"a2\0"}
    assert list(itertools.chain(*steps(scan, txn))) == [b"a2\0", b"a3", b"c1", b"c2"]


@pytest.mark.parametrize("count", range(1, len(KEYS)))
def test_scan_resumes_after_the_last_key_that_the_caller_took(count):
    _, txn = store(*KEYS)
    prefixes = b"a", b"b", b"c", b"d"
    scan = Scan(prefixes, float)
    assert len(list(itertools.islice(scan.step(txn), count))) == count
    restarted = Scan(prefixes, float, after=scan.last_key)
    assert step(scan, txn) == step(restarted, txn) == list(KEYS[count:])


def test_excluding_the_current_range_continues_at_the_start_of_the_next():
    _, txn = store(*KEYS)
    scan = Scan([b"c", b"a", b"b"], float, StepLimits(keys=1))
    assert step(scan, txn) == [b"c1"]
    scan.exclude({b"c", b"b"})
    assert list(itertools.chain(*steps(scan, txn))) == [b"a1", b"a2", b"a3"]


def test_step_ends_when_its_time_is_up_and_the_pauses_grow_with_the_work():
    _, txn = store(*KEYS)
    now_s = 0
    scan = Scan([b"a"], lambda: now_s, StepLimits(time_s=2, rest=3))
    for _ in scan.step(txn):
        now_s += 1
    assert (scan.last_key, scan.rest_s(), scan.pause_s) == (b"a2", 6, 20)
