"""`storable` predicts what real placement stores."""

from __future__ import annotations

import random
from itertools import count

import pytest

from dfslib.model import REPLICATION_ALL
from dfslib.namenode.blocks.capacity import Space, storable
from dfslib.namenode.blocks.placement import Candidate, place


def fill(disks, replicas, required):
    """Place blocks of one byte until a write is refused; return how many were stored."""
    used = dict.fromkeys((disk.pool for disk in disks), 0)
    for block in count():
        nodes = [Candidate(str(n), disk.domain, disk.free - used[disk.pool]) for n, disk in enumerate(disks)]
        writable = [node for node in nodes if node.free > 0]
        if len(writable) < required:
            return block
        for node in place(writable, block, replicas):
            used[disks[int(node)].pool] += 1
    raise AssertionError


def cluster(chance):
    disks = []
    for pool in range(chance.randint(1, 6)):
        domain, size = f"host{chance.randrange(4)}", chance.choice([0, 100, 300, 500, 500, 1500])
        for _ in range(chance.choice([1, 1, 1, 2, 3])):
            reserve = chance.choice([0, 0, 50])
            disks.append(Space(domain, pool, max(0, size - reserve)))
    replicas = chance.choice([1, 2, 2, 3, 3, 4, REPLICATION_ALL])
    return disks, replicas, chance.randint(1, 3 if replicas == REPLICATION_ALL else min(3, replicas))


@pytest.mark.parametrize("seed", range(60))
def test_the_prediction_is_within_ten_percent_of_real_placement(seed):
    case = cluster(random.Random(seed))
    assert storable(*case) == pytest.approx(fill(*case), rel=0.1, abs=2)


def separate(*free):
    return [Space(str(number), number, one) for number, one in enumerate(free)]


@pytest.mark.parametrize(
    ("disks", "replicas", "required", "expected"),
    [
        ([], 2, 1, 0),
        (separate(100), 2, 2, 0),
        (separate(100, 0, 0), REPLICATION_ALL, 2, 0),
        (separate(96, 336, 900), REPLICATION_ALL, 3, 96),
        (separate(96, 336, 900), REPLICATION_ALL, 2, 336),
        (separate(96, 336, 900), 3, 1, 900),
        (separate(96, 336, 900), 1, 1, 1332),
        ([Space("host", "disk", 90)] * 3, REPLICATION_ALL, 2, 30),
        ([Space("host", "disk", 90)] * 3, 2, 2, 45),
    ],
)
def test_cases_with_an_exact_answer(disks, replicas, required, expected):
    assert storable(disks, replicas, required) == expected


@pytest.mark.parametrize("replicas", [1, 2, 3, 4])
def test_extreme_sizes(replicas):
    disks = [*separate(1, 1 << 62, 1 << 62), Space("0", "other", 7), Space("1", "third", 1)]
    assert storable(disks, replicas, 1) == pytest.approx((1 << 63) / min(2, replicas), rel=0.01)
