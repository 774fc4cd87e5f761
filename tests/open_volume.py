"""A volume whose datanode answers everybody, for tests of what it does then: one of a cluster of the first level."""

from __future__ import annotations

from pathlib import Path
from random import SystemRandom

from dfslib.datanode.store.volume import Volume
from dfslib.runtime.system import DISK
from dfslib.wire.features import OLDEST_LEVEL


def make_open_volume(root: Path, cluster_id: str = "c1") -> None:
    """Does nothing where there is one."""
    volume = Volume.open(root, SystemRandom(), DISK)
    try:
        if not volume.cluster_id:
            volume.bind(cluster_id, 0, OLDEST_LEVEL)
    finally:
        volume.close()
