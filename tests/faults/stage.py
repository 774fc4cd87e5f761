"""What every harm needs: the cluster, chance, a line about what is done, and the moments at which the next may come."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

import requests

from dfslib.wire.messages import ClusterBody, MetadataBody, decode
from tests.cluster.harness.real_cluster import Cluster, Server, wait_until
from tests.deadline import DEADLINE_S
from tests.faults.small_disk import SmallDisk
from tests.mount.real_mount import Mount

HEAL_S = 2 * DEADLINE_S


class Means(NamedTuple):
    """What only root can do. `cut` takes a server off the network and returns what brings it back; `disks` are the
    servers', which can be filled; `mount` is one that clients work through."""

    cut: Callable[[Server], Callable[[], None]] | None = None
    disks: tuple[SmallDisk, ...] = ()
    mount: Mount | None = None


class Stage:
    def __init__(
        self, cluster: Cluster, seed: int, means: Means, at_rest: Callable[[], AbstractContextManager[None]]
    ) -> None:
        """While `at_rest()` is held, no client has anything under way."""
        self.cluster = cluster
        self.means = means
        self.at_rest = at_rest
        self.random = random.Random(f"nemesis-{seed}")
        self._begun = time.monotonic()

    def say(self, what: str) -> None:
        print(f"{time.monotonic() - self._begun:6.1f} s  {what}", flush=True)

    def wait(self, longest_s: float) -> None:
        """Let the clients go on for a while."""
        threading.Event().wait(self.random.uniform(0, longest_s))

    def all_alive(self) -> bool:
        return self.cluster.alive() == len(self.cluster.datanodes)

    def wait_alive(self) -> None:
        wait_until(self.all_alive, "all datanodes are alive again", HEAL_S)

    def wait_healthy(self) -> None:
        """All datanodes alive, every block with all its copies."""
        self.wait_alive()
        wait_until(self._healthy, "every block has its copies again", HEAL_S)

    def wait_copied(self) -> None:
        """Until every datanode that runs has all metadata of now."""
        now = time.time()
        count = sum(datanode.running() for datanode in self.cluster.datanodes)

        def copied() -> bool:
            with requests.get(f"{self.cluster.url}metrics", timeout=DEADLINE_S) as answer:
                complete = f"\ndfs_metadata_copies {count}.0" in answer.text
            return complete and (self.metadata().copied_until or 0) > now

        wait_until(copied, "the metadata is on every datanode", HEAL_S)

    def metadata(self) -> MetadataBody:
        return decode(requests.get(f"{self.cluster.url}cluster", timeout=DEADLINE_S).content, ClusterBody).metadata

    def release(self) -> None:
        """An operator's word after a restore: garbage may be deleted again."""
        self.wait_alive()
        requests.post(f"{self.cluster.url}cluster/release", timeout=DEADLINE_S).raise_for_status()

    def forget(self, node: str) -> None:
        """An operator's word: that datanode is gone for good, and whoever comes with its id is another one."""

        def forgotten() -> bool:
            return requests.post(f"{self.cluster.url}cluster/forget?node={node}", timeout=DEADLINE_S).ok

        wait_until(forgotten, "a datanode that is not there is struck")

    def _healthy(self) -> bool:
        try:
            return bool(requests.get(f"{self.cluster.url}cluster/fsck", timeout=30).json()["healthy"])
        except requests.RequestException:
            return False


def volume(server: Server) -> Path:
    return Path(server.env["DFS_FS_ROOT"])


def store(server: Server) -> Path:
    """The folder of a namenode."""
    return Path(server.env["DFS_DB_PATH"])
