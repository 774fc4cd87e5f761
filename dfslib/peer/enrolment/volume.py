"""A datanode's volume: the directory `DFS_FS_ROOT`. It contains its own identity, so it can move between hosts.

 identity.json     {node_id, cluster_id, format, epoch}
 keys.json         the datanode's keys (key_ring.py)
 incarnation.json  the processes that have used the volume (incarnation.py)
 scrub.json        the scrubber's progress
 lock              flocked while a process uses the volume
 blocks/XX/ID      complete blocks
 tmp/              files being written
 metadata/NAME     the metadata archive (metadata_files.py)
 log/NAME          commits since the last archived one (standby_log.py)
 position-*        the newest archived position (position.py)
 quarantine/       damaged files, kept for rechecking and manual inspection

All files are accessed through `pinned`, a path to the open directory. If the disk is unmounted, no write can reach the
bare mount point, not even one in progress.
"""

from __future__ import annotations

import fcntl
import logging
import os
import re
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from dfslib.errors import ForeignVolume, InputOutput, Unavailable
from dfslib.model import ID_SUFFIXES, NodeId, ServerKind
from dfslib.peer.enrolment import incarnation
from dfslib.peer.enrolment.incarnation import Incarnation
from dfslib.peer.enrolment.mount_points import MountPoints
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.runtime.pinned_folders import real_names_in_errors
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION, too_new
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.volume")

_LOCKED: Final = {
    ServerKind.DATANODE: "the volume",
    ServerKind.EXPORTER: "this folder is already exported to that path: its key",
    ServerKind.GATEWAY: "this gateway's key",
    ServerKind.AGENT: "this volume agent's key",
}
_FOLDERS: Final = ("blocks", "tmp", "metadata", "quarantine")
_IDENTITY: Final = "identity.json"
_IDENTITY_NEW: Final = "identity.json.new"
_LOCK: Final = "lock"
_IGNORED_ENTRIES: Final = frozenset({"lost+found", _LOCK, _IDENTITY_NEW})
"""Entries that an unused directory may contain: created by mkfs or left by an interrupted first start."""
_REWRITTEN: Final = re.compile(r"position-[-.0-9a-f]+|(scrub\.json|unsynced-since|sync-failed)(\.new)?")
"""Files that a running datanode may write again before it notices that its folder was emptied."""


class Identity(msgspec.Struct, frozen=True):
    """The content of identity.json.

    `cluster_id` is empty until the first join. `epoch` is the number of metadata restores as of the last join. `format`
    is the format version of the volume and its metadata archive (migrations/).
    """

    node_id: str
    cluster_id: str
    format: int
    epoch: int = 0


class Volume:
    """An open volume, locked for this process until `close`."""

    def __init__(
        self, root: Path, pinned: Path, held: ExitStack, identity: Identity, chance: Random, disk: Disk
    ) -> None:
        """Wrap an opened and locked volume; use `open` to get one. `held` owns the directory and lock descriptors."""
        self.root = root
        self.pinned = pinned
        self._folder = pinned.stat()
        self._held = held
        self._identity = identity
        self._chance = chance
        self._disk = disk
        self._incarnation: Incarnation | None = None

    @classmethod
    def open(
        cls,
        root: Path,
        chance: Random,
        disk: Disk,
        *,
        kind: ServerKind = ServerKind.DATANODE,
        mounts: MountPoints | None = None,
    ) -> Volume:
        """Open and lock the volume, creating it if `root` is missing or empty. Only a datanode's has blocks.

        Raises ForeignVolume if another process uses it, the directory contains unrelated files, or `mounts` finds that
        its disk is not mounted. Raises OSError if the directory cannot be created or read.
        """
        if not root.is_dir():
            if mounts is not None:
                mounts.require_mounted(root)
            root.mkdir(parents=True)
            # The directory's own entry must survive a power cut too.
            disk.sync_directory(root.parent)
        with ExitStack() as held:
            folder_fd = os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            held.callback(os.close, folder_fd)
            pinned = disk.pin(folder_fd, root)
            with real_names_in_errors():
                leftovers = []
                if not (pinned / _IDENTITY).exists():
                    if mounts is not None:
                        mounts.require_mounted(root)
                    leftovers = _require_unused(pinned, root)
                lock_fd = os.open(pinned / _LOCK, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
                held.callback(os.close, lock_fd)
                try:
                    fcntl.flock(lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise ForeignVolume(f"{_LOCKED[kind]} is in use by another process", str(root)) from None
                identity = _read_identity(pinned)
                if identity is None:
                    for leftover in leftovers:
                        leftover.unlink(missing_ok=True)
                    identity = Identity(_new_id(chance, kind), "", FORMAT_VERSION)
                    _write_identity(pinned, identity, disk)
                    log.info(event("new volume", root=root, node=identity.node_id))
                for name in _FOLDERS if kind is ServerKind.DATANODE else ():
                    (pinned / name).mkdir(exist_ok=True)
                disk.sync_directory(pinned)
            if mounts is not None:
                mounts.remember(root, disk)
            return cls(root, pinned, held.pop_all(), identity, chance, disk)

    @property
    def node_id(self) -> NodeId:
        return NodeId(self._identity.node_id)

    @property
    def cluster_id(self) -> str:
        """The ID of the cluster that the volume permanently belongs to, or "" before the first join."""
        return self._identity.cluster_id

    @property
    def epoch(self) -> int:
        """The highest cluster epoch (the number of metadata restores) that this volume has recorded."""
        return self._identity.epoch

    def require_present(self) -> None:
        """Raise ForeignVolume if the folder was emptied, removed or unmounted. Uses only the dentry cache."""
        try:
            if os.path.samestat(self.root.stat(), self._folder):
                (self.pinned / _IDENTITY).stat()
                return
            what = "its disk was unmounted, or the folder was replaced"
        except (FileNotFoundError, NotADirectoryError):
            what = "it was emptied or removed, or its disk was unmounted"
        except OSError:  # a failing disk: reads and writes report that, and the rest of it may still be readable
            return
        raise ForeignVolume(
            f"the folder no longer holds the volume of datanode {self.node_id}: {what}. Mount the disk and start the "
            "datanode again. If the folder is empty then, it joins as a new datanode and is refilled",
            str(self.root),
        )

    def incarnation(self, filesystem: str = "") -> Incarnation:
        """Return this process's entry in the volume's start history, recording it on the first call. Not thread-safe.

        `filesystem` identifies the file system that holds the volume (`Location.filesystem`).
        """
        if self._incarnation is None:
            place = f"{filesystem}:{self._folder.st_ino}" if filesystem else ""
            self._incarnation = incarnation.begin(self.pinned, self._chance, self._disk, place)
        return self._incarnation

    def bind(self, cluster_id: str, epoch: int) -> None:
        """Durably record that the volume belongs to this cluster, in this epoch and in the current format.

        No format so far has changed a volume's layout, so this is its whole migration. It happens at the join because
        the namenode has migrated by then; until then the previous release can still open the volume.

        Raises ForeignVolume if it belongs to another cluster; Unavailable if it has seen a later epoch, since that
        namenode's metadata is out of date, and the right one may answer at the same address soon; OSError.
        """
        if self.cluster_id and self.cluster_id != cluster_id:
            raise ForeignVolume(
                f"the volume belongs to cluster {self.cluster_id}, but the namenode serves cluster {cluster_id}. "
                "Check DFS_NAMENODE_URL, or use an empty directory to join as a new datanode",
                str(self.root),
            )
        if epoch < self.epoch:
            raise Unavailable(
                f"the namenode is out of date: its metadata has epoch {epoch}, but the volume has seen {self.epoch}"
            )
        identity = Identity(self._identity.node_id, cluster_id, FORMAT_VERSION, epoch)
        if identity == self._identity:
            return
        try:
            _write_identity(self.pinned, identity, self._disk)
        except OSError as error:
            if (cluster_id, epoch) != (self.cluster_id, self.epoch):
                raise
            # A read-only volume can still serve its blocks. The next join retries.
            log.warning(event("cannot record the new format", root=self.root, reason=error))
            return
        self._identity = identity

    def close(self) -> None:
        """Unlock the volume. Idempotent."""
        self._held.close()


def _require_unused(folder: Path, root: Path) -> list[Path]:
    """Check that a folder without an identity may become a new volume, and return the leftovers to delete from it."""
    leftovers = []
    for entry in sorted(folder.iterdir()):
        if _REWRITTEN.fullmatch(entry.name):
            leftovers.append(entry)
        elif entry.name not in _IGNORED_ENTRIES and not (entry.name in (*_FOLDERS, "log") and _has_no_files(entry)):
            raise ForeignVolume(
                f"the folder contains other files ({entry.name!r}, ...) and no {_IDENTITY}; "
                "give the datanode an empty folder",
                str(root),
            )
    return leftovers


def _has_no_files(folder: Path) -> bool:
    return folder.is_dir() and not folder.is_symlink() and all(map(_has_no_files, folder.iterdir()))


def _new_id(chance: Random, kind: ServerKind) -> str:
    suffix = ID_SUFFIXES.get(kind, "")
    return chance.randbytes(16).hex()[: 32 - len(suffix)] + suffix


def _read_identity(root: Path) -> Identity | None:
    try:
        identity = msgspec.json.decode((root / _IDENTITY).read_bytes(), type=Identity)
    except FileNotFoundError:
        return None
    except UNDECODABLE as error:
        advice = "restore it from a backup, because a new identity would orphan the volume's blocks"
        raise InputOutput(f"the volume's identity is corrupt ({error}): {advice}", str(root / _IDENTITY)) from None
    if identity.format > FORMAT_VERSION:
        raise ForeignVolume(too_new("the volume", identity.format), str(root))
    if identity.format < FIRST_FORMAT or not identity.node_id:
        raise ForeignVolume(
            f"the volume has an invalid {_IDENTITY}: no node ID, or unknown format {identity.format}", str(root)
        )
    return identity


def _write_identity(root: Path, identity: Identity, disk: Disk) -> None:
    disk.replace_file(root / _IDENTITY, msgspec.json.encode(identity) + b"\n")
