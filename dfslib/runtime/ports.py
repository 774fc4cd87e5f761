"""All that a process takes from its host, but for files and the event loop."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from dfslib.runtime.clocks import Clock
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor


class Ports(NamedTuple):
    """For who puts parts together. A part that needs one or two of them is given those."""

    clock: Clock
    lease_clock: Clock
    """For who must not believe in a lease that has ended while the machine slept."""
    chance: Random
    """For ids that have to be unique among all processes, and that nobody may guess."""
    disk: Disk
    executor: Executor
