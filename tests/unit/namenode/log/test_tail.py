"""The log's tail, compared with a list of all records."""

import random

import pytest

from dfslib.namenode.replication.log import tail as tail_module
from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.replication.log.tail import LogTail, Trimmed
from dfslib.runtime.system import EXECUTOR
from dfslib.tree.transactions.history import Lineage

LIMIT = 20_000


def record(number, size=10):
    return Record(Lineage(b"run", number, b"%d" % number, b"", 0), b"%d" % (number - 1), bytes(size))


def memory_of(records):
    return sum(tail_module._RECORD_BYTES + len(one.data) for one in records)


def test_only_an_early_cursor_sees_a_record_that_is_not_durable():
    tail, woken = LogTail(EXECUTOR), []
    early = tail.cursor(0, lambda: woken.append("early"), is_early=True)
    late = tail.cursor(0, lambda: woken.append("late"))
    tail.append(record(1))
    assert (early.read(), late.read(), woken) == ([record(1)], [], ["early"])
    tail.commit(record(1))
    assert (early.read(), late.read(), woken) == ([record(1)], [record(1)], ["early", "late"])


def test_a_commit_without_a_record_makes_cursors_restart():
    tail, woken = LogTail(EXECUTOR), []
    cursor = tail.cursor(0, lambda: woken.append(tail.committed))
    tail.commit(record(1))
    tail.reset(2)
    tail.commit(record(3))
    with pytest.raises(Trimmed):
        cursor.read()
    assert (cursor.read_available(0), woken) == ([record(3)], [1, 2, 3])


def test_a_record_larger_than_the_limit_is_dropped(monkeypatch):
    monkeypatch.setattr(tail_module, "BYTES_MAX", LIMIT)
    tail = LogTail(EXECUTOR)
    cursor = tail.cursor(0)
    tail.commit(record(1, LIMIT))
    assert (tail.start, tail.size_bytes) == (1, 0)
    with pytest.raises(Trimmed):
        cursor.read()


@pytest.mark.parametrize("seed", range(25))
def test_cursors_read_what_a_list_has(seed, monkeypatch):
    monkeypatch.setattr(tail_module, "BYTES_MAX", LIMIT)
    chance, tail = random.Random(seed), LogTail(EXECUTOR)
    records, committed, cursors = [], 0, []
    for _ in range(500):
        start, action = tail.start, chance.choice(["write"] * 8 + ["advance"] * 2 + ["open", "close"])
        if action == "write":
            is_new = len(records) == committed
            if is_new:
                records.append(record(committed + 1, chance.choice([0, 50, 3000])))
            if is_new and chance.random() < 0.5:
                tail.append(records[-1])
            else:
                committed += 1
                tail.commit(records[-1])
        elif action == "open" and len(cursors) < 3:
            cursors.append(tail.cursor(chance.randint(start, committed), is_early=chance.random() < 0.5))
        elif action == "close" and cursors:
            cursors.pop(chance.randrange(len(cursors))).close()
        elif action == "advance" and cursors:
            cursor = chance.choice(cursors)
            cursor.advance(chance.randint(cursor.position, len(records) if cursor.is_early else committed))

        needed = min([committed, *(cursor.position for cursor in cursors)])
        assert start <= tail.start <= tail.committed == committed
        assert tail.size_bytes == memory_of(records[tail.start :])
        assert memory_of(records[tail.start : committed]) <= LIMIT
        if tail.start > max(start, needed):
            assert memory_of(records[start:]) > LIMIT, "a record that a cursor needs was dropped without need"
        if not cursors and len(records) == committed:
            assert tail.size_bytes == 0
        for cursor in cursors:
            visible = records if cursor.is_early else records[:committed]
            assert cursor.read_available(cursor.position) == visible[max(cursor.position, tail.start) :]
            if cursor.position < tail.start:
                with pytest.raises(Trimmed):
                    cursor.read()
                continue
            limit, rest = chance.choice([0, 100, 5000]), visible[cursor.position :]
            fitting = sum(sum(len(one.data) for one in rest[: end + 1]) <= limit for end in range(len(rest)))
            assert cursor.read(limit) == rest[: max(fitting, 1)]
