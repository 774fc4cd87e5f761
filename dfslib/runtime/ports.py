"""The host services that a process uses besides files and the event loop, bundled so that tests can replace them."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from dfslib.runtime.clocks import Clock
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor


class Ports(NamedTuple):
    """The clocks, random source, disk and thread factory of a process, bundled so that tests can replace them.

    Pass a component only the ones it needs, if those are just one or two.
    """

    clock: Clock
    lease_clock: Clock
    """Keeps running while the machine is suspended, so that a lease that expired meanwhile is not trusted."""
    chance: Random
    """For ids that must be unguessable and unique across processes."""
    disk: Disk
    executor: Executor
