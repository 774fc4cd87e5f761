"""The simulated processes: what runs for whom, so that one of them can end at any step, and nothing of it goes on."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    # It imports DFS, and that only once the clocks are virtual (virtual_time.py).
    from tests.simulation.harness.disk import Disk


class Process:
    """A process on a host of its own. Whatever it starts is known by its context, callbacks and threads, too."""

    def __init__(self, name: str, ip: str) -> None:
        self.name = name
        self.ip = ip
        self.is_alive = True
        self.wall_offset_ns = 0
        """What its host's wall clock is off by."""
        self.drift = 0.0
        """So much faster its host's clocks go: 0.001 is a millisecond in each second."""
        self.disk: Disk | None = None
        """Its host's; what is synced elsewhere is durable for nobody."""
        self.has_failed_sync = False
        self.dies_after = -1
        """So many steps; negative: it is let live."""
        self.held: list[Callable[[], object]] | None = None
        """While it is paused: what makes each of its steps ready again, in their order."""
        self.on_death: list[Callable[[], object]] = []

    def step(self) -> bool:
        """Whether it lives to do its next step, which is what runs between two awaits."""
        if self.dies_after == 0:
            self.end()
        self.dies_after -= 1
        return self.is_alive

    def pause(self) -> None:
        """SIGSTOP: its host still takes connections and bytes, and its clocks go on."""
        if self.held is None:
            self.held = []

    def resume(self) -> None:
        held, self.held = self.held or [], None
        for make_ready in held:
            make_ready()

    def end(self) -> None:
        """Nothing of it goes on. Does nothing the second time."""
        if self.is_alive:
            self.is_alive = False
            for told in self.on_death:
                told()

    def __repr__(self) -> str:
        return self.name


OUTSIDE: Final = Process("test", "10.0.0.1")
"""What is not part of the cluster: the workload, the faults, the checks."""
CURRENT: Final[ContextVar[Process]] = ContextVar("process", default=OUTSIDE)
