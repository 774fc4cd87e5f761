"""How much file data the datanodes can still take. Pure.

A write goes to as many writable datanodes as the policy wants, and succeeds if there are at least `required`. So a
cluster keeps accepting writes, with fewer replicas, after its smallest disks are full. `storable` fills the disks in a
few large steps, each in the proportions in which placement.py chooses them, until too few have space.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Sequence
from math import exp, expm1
from typing import Final, NamedTuple

from dfslib.model import REPLICATION_ALL

_STEP_MAX: Final = 1 / 6
_STEP_MIN: Final = 1 / 24
"""Bounds on one simulation step, as fractions of the remaining free space. A step ends early when a disk fills, but not
so early that many disks make many steps.
"""
_REST: Final = 1 / 50
"""When this fraction of the result is left, it is added in one step."""
_BISECTIONS: Final = 6
"""Find a time to within 1%."""


class Space(NamedTuple):
    """The failure domain and free space of a live datanode.

    `free` is in bytes and excludes the datanode's reserve. Datanodes with the same `pool` share a file system, so a
    byte stored on one reduces the free space of all.
    """

    domain: str
    pool: Hashable
    free: float


def storable(disks: Sequence[Space], replicas: int, required: int) -> int:
    """Return the bytes that files can take, if each block wants `replicas` and needs `required` of them."""
    stored = 0.0
    while len(disks := [disk for disk in disks if disk.free > 0]) >= required:
        rates: defaultdict[Hashable, float] = defaultdict(float)
        for disk, share in zip(disks, _shares(disks, replicas), strict=True):
            rates[disk.pool] += share
        lasts = sorted(disk.free / rates[disk.pool] for disk in disks)
        left = lasts[-required]
        if left <= max(lasts[0], stored * _REST, 1):
            return round(stored + left)
        step = min(max(lasts[0], left * _STEP_MIN), left * _STEP_MAX)
        stored += step
        disks = [Space(domain, pool, free - step * rates[pool]) for domain, pool, free in disks]
    return round(stored)


def _shares(disks: Sequence[Space], replicas: int) -> list[float]:
    """Return the probability that each disk gets a replica of the next block.

    Weighted rendezvous hashing is modelled as a race: each disk finishes after an exponentially distributed time, at a
    rate equal to its free space. The first disk of each failure domain wins a replica; if there are too few domains,
    the earliest of the others get the rest. The race is approximated by stopping it at the time when `replicas` winners
    are expected.
    """
    if replicas == REPLICATION_ALL or replicas >= len(disks):
        return [1.0] * len(disks)
    domains: defaultdict[str, float] = defaultdict(float)
    for disk in disks:
        domains[disk.domain] += disk.free
    total = sum(domains.values())
    if replicas == 1:
        return [disk.free / total for disk in disks]
    clocks = [(disk.free, domains[disk.domain], disk.free / domains[disk.domain]) for disk in disks]
    if replicas == len(domains):
        return [first for _, _, first in clocks]

    def winners(time: float) -> list[float]:
        if replicas < len(domains):
            return [first * -expm1(-domain * time) for _, domain, first in clocks]
        return [first * exp(-domain * time) - expm1(-own * time) for own, domain, first in clocks]

    late = 1 / total
    while sum(winners(late)) < replicas:
        late *= 2
    early = late / 2
    for _ in range(_BISECTIONS):
        middle = (early + late) / 2
        early, late = (middle, late) if sum(winners(middle)) < replicas else (early, middle)
    return winners((early + late) / 2)
