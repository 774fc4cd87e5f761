"""The identity of the namenode's cluster, and whether its metadata is being served yet."""

from __future__ import annotations

import enum

from dfslib.errors import ForeignVolume, Unavailable


class State(enum.StrEnum):
    CHECKING = "checking"
    """The store is being checked for damage before it is opened."""
    OPEN = "open"
    WAITING = "waiting"
    RESTORING = "restoring"
    MIGRATING = "migrating"


class Cluster:
    """The cluster's id, epoch and state. Many parts read them, and only recovery changes them."""

    def __init__(self) -> None:
        self.id = ""
        self.epoch = 0
        """The number of times that the metadata has been restored."""
        self.state = State.WAITING
        self.detail = ""
        """What the namenode is waiting for, as text for operators."""
        self.restored_until_ns: int | None = None
        self.copied_until_ns: int | None = None
        self.copied: int | None = None
        """The last commit that can be restored from the archive on a datanode."""
        self.begins_epoch = False
        """Whether this process has created the cluster, restored its metadata or opened it by force. New commits then
        cannot continue an older archive.
        """

    def known(self, cluster_id: str, epoch: int) -> None:
        """Record the identity of metadata that has been found but is not served yet."""
        self.id, self.epoch = cluster_id, epoch

    def opened(self, cluster_id: str, epoch: int, restored_until_ns: int | None) -> None:
        self.begins_epoch |= (cluster_id, epoch) != (self.id, self.epoch)
        self.id, self.epoch, self.restored_until_ns = cluster_id, epoch, restored_until_ns
        self.state, self.detail = State.OPEN, ""

    @property
    def is_readable(self) -> bool:
        """Whether the store can be read, even if it is empty. A store that is being restored may be inconsistent."""
        return self.state not in (State.CHECKING, State.RESTORING)

    def require_open(self) -> None:
        """Raise Unavailable unless the metadata is being served."""
        if self.state is not State.OPEN:
            raise Unavailable(f"the namenode is {self.state}: {self.detail}")

    def require_same(self, peer: str, cluster_id: str, epoch: int) -> None:
        """Raise ForeignVolume for a server of another cluster, and Unavailable if this namenode is closed or stale."""
        self.require_open()
        if cluster_id and cluster_id != self.id:
            raise ForeignVolume(f"the {peer} belongs to cluster {cluster_id}, not to {self.id}")
        if epoch > self.epoch:
            raise Unavailable(f"this namenode is out of date: the {peer} has seen a later epoch")
