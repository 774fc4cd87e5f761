"""Breaks a running cluster in random ways, and mends it again. Bounded, seeded, and told on standard output."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping, Sequence

from tests.cluster.harness.real_cluster import Server
from tests.deadline import DEADLINE_S
from tests.faults import metadata_harms, process_harms, volume_harms
from tests.faults.process_harms import of_namenode
from tests.faults.stage import Means, Stage

Harm = Callable[[Stage, Server], None]
"""Does something to a datanode, or to what the cluster has but once, and mends what would not mend itself."""

_QUICK: Sequence[Harm] = (
    process_harms.kill,
    process_harms.kill,
    process_harms.terminate,
    process_harms.pause,
    of_namenode(process_harms.kill),
    of_namenode(process_harms.kill),
    of_namenode(process_harms.terminate),
    of_namenode(process_harms.pause),
    volume_harms.wipe,
    volume_harms.corrupt,
    volume_harms.corrupt,
)
SLOW: Sequence[Harm] = (
    volume_harms.older_volume,
    volume_harms.clone,
    volume_harms.move_volume,
    metadata_harms.older_folder,
    metadata_harms.lost_folder,
    metadata_harms.too_few_datanodes,
    metadata_harms.damaged_store,
    metadata_harms.damaged_store,
    metadata_harms.damaged_while_open,
)
"""After these the cluster needs some ten seconds to be itself again."""
_OF_NETWORKS: Sequence[Harm] = (process_harms.cut_off, of_namenode(process_harms.cut_off))
_OF_DISKS: Sequence[Harm] = (process_harms.fill, process_harms.fill_all, process_harms.fill_namenode)
_OF_MOUNTS: Sequence[Harm] = (process_harms.pause_mount, process_harms.kill_mount)
ALL: Mapping[str, Harm] = {harm.__name__: harm for harm in (*_QUICK, *_OF_NETWORKS, *_OF_DISKS, *_OF_MOUNTS, *SLOW)}


def quick(means: Means) -> Sequence[Harm]:
    """All that are, and possible here."""
    return [
        *_QUICK,
        *(_OF_NETWORKS if means.cut else ()),
        *(_OF_DISKS if means.disks else ()),
        *(_OF_MOUNTS if means.mount else ()),
    ]


class Nemesis:
    """One harm at a time: whatever is acknowledged survives any one. Each comes once before any comes again."""

    def __init__(self, stage: Stage, harms: Sequence[Harm]) -> None:
        self._stage = stage
        self._harms = list(harms)

    def run(self, seconds: float, enough: Callable[[], bool], stop: threading.Event) -> None:
        """One after the other until the time is over and `enough` was done meanwhile, or `stop` is set; the cluster is
        left whole."""
        stage = self._stage
        end, last = (time.monotonic() + limit_s for limit_s in (seconds, seconds + DEADLINE_S))
        left: list[Harm] = []
        while (time.monotonic() < end or not enough()) and not stop.is_set():
            assert time.monotonic() < last, "the clients do hardly anything"
            if not left:
                left = stage.random.sample(self._harms, len(self._harms))
            left.pop()(stage, stage.random.choice(stage.cluster.datanodes))
            stage.wait_alive()
            stop.wait(stage.random.uniform(0, 1))
        stage.wait_healthy()
