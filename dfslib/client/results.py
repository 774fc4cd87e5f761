"""The frozen structs that client methods return, and their conversion from wire messages. No I/O.

Unless noted, sizes are in bytes, times in nanoseconds since the epoch, and modes are permission bits (07777).
"""

from __future__ import annotations

import os
import stat
from typing import Any, Final, TypeVar

import msgspec

from dfslib.model import Attr, FileType, format_etag
from dfslib.wire import attributes, messages
from dfslib.wire.group import GroupBody
from dfslib.wire.paths import decode_component

T = TypeVar("T")

_TYPE_BITS: Final = {
    "file": stat.S_IFREG,
    "directory": stat.S_IFDIR,
    "symlink": stat.S_IFLNK,
    "fifo": stat.S_IFIFO,
    "character": stat.S_IFCHR,
    "block": stat.S_IFBLK,
    "socket": stat.S_IFSOCK,
}


class FileInfo(msgspec.Struct, frozen=True):
    """A file's attributes. Also has the `st_*` attributes of `os.stat_result`, except for the device.

    - `type`: `file`, `directory`, `symlink`, `fifo`, `character`, `block` or `socket`.
    - `allocated`: the size without holes.
    - `replication`: `default`, `all` or a number of replicas.
    - `replicas`: set in the result of a write; the lowest number of datanodes that hold, or are about to receive, any
      part of the file.
    """

    type: str
    mode: int
    uid: int
    gid: int
    nlink: int
    size: int
    allocated: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int
    ino: int
    version: int
    etag: str
    target: str
    rdev: int
    replication: str
    replicas: int | None = None

    @property
    def is_dir(self) -> bool:
        return self.type == "directory"

    @property
    def is_file(self) -> bool:
        return self.type == "file"

    @property
    def is_symlink(self) -> bool:
        return self.type == "symlink"

    @property
    def mtime(self) -> float:
        """The modification time in seconds."""
        return self.mtime_ns / 1e9

    @property
    def st_mode(self) -> int:
        """The file type and permission bits, for use with the `stat` module."""
        return _TYPE_BITS[self.type] | self.mode

    @property
    def st_size(self) -> int:
        return self.size

    @property
    def st_nlink(self) -> int:
        return self.nlink

    @property
    def st_uid(self) -> int:
        return self.uid

    @property
    def st_gid(self) -> int:
        return self.gid

    @property
    def st_ino(self) -> int:
        return self.ino

    @property
    def st_rdev(self) -> int:
        return self.rdev

    @property
    def st_atime(self) -> float:
        return self.atime_ns / 1e9

    @property
    def st_mtime(self) -> float:
        return self.mtime

    @property
    def st_ctime(self) -> float:
        return self.ctime_ns / 1e9

    @property
    def st_atime_ns(self) -> int:
        return self.atime_ns

    @property
    def st_mtime_ns(self) -> int:
        return self.mtime_ns

    @property
    def st_ctime_ns(self) -> int:
        return self.ctime_ns

    def as_json(self) -> dict[str, Any]:
        """Return the fields for `--json`, with the mode in octal and without empty optional fields."""
        fields = {name: getattr(self, name) for name in FileInfo.__struct_fields__}
        fields["mode"] = f"{self.mode:04o}"
        optional = {"target": "", "rdev": 0, "etag": "", "replicas": None}
        return {key: value for key, value in fields.items() if key not in optional or value != optional[key]}


class Result(msgspec.Struct, frozen=True):
    def as_json(self) -> dict[str, Any]:
        """Return all fields as a dict, for `--json`."""
        fields: dict[str, Any] = msgspec.to_builtins(self)
        return fields


class DiskUsage(Result, frozen=True):
    """The cluster's space usage.

    `capacity`, `used` and `free` are sums over the live datanodes' volumes. `available` is how much more file data
    fits, given the cluster's replication. `bytes` is the total size of all files, not counting replicas, and
    `snapshot_bytes` the data that only snapshots hold. Space that only automatic snapshots hold counts as free.
    `erasure_saved_bytes` is how much less disk space erasure-coded data takes than its replicas would.
    """

    capacity: int
    used: int
    free: int
    available: int
    bytes: int
    files: int
    directories: int
    nodes: int
    snapshot_bytes: int = 0
    erasure_saved_bytes: int = 0


class DatanodeInfo(Result, frozen=True):
    """A datanode's status. `state` is `alive`, `suspect`, `draining` or `dead`; `last_seen` is in epoch seconds.

    `slow`: writes avoid it for a while. `to_move`: during a drain, the blocks that still lack replicas elsewhere; 0
    when the datanode can be removed, and None while they are being counted.
    """

    id: str
    state: str
    url: str
    public_url: str
    capacity: int
    used: int
    free: int
    blocks: int
    last_seen: float
    writable: bool
    slow: bool = False
    to_move: int | None = None
    full: bool = False
    """Whether the datanode lacks the free space for large writes."""
    domain: str = ""
    """The datanode's failure domain."""


class RepairProgress(Result, frozen=True):
    """The progress of block repair.

    `short` and `lost` count blocks with too few replicas or none, as of the last scan. `waiting`, `running` and `done`
    count copy jobs, the last since the namenode started.
    """

    short: int = 0
    lost: int = 0
    waiting: int = 0
    running: int = 0
    done: int = 0


class MetadataState(Result, frozen=True):
    """The state of the namenode's metadata. Times are in seconds since the epoch.

    - `state`: `open`; `waiting` for datanodes to confirm that the metadata is the newest, or to show whether there is a
      cluster to restore; `restoring`; or `checking` before it is opened.
    - `detail`: what the namenode is waiting for or, if open, which datanodes it refuses.
    - `copied_until`: all changes up to this time are archived on datanodes.
    - `restored_until`: the metadata was restored or forced open, and changes made elsewhere after this time are
      missing.
    - `held`: no blocks are deleted from the datanodes until `release`.
    - `checked`, `checking`: when the last full verification passed, and whether one is running.
    - `damage`: why metadata was last quarantined, and where it is.
    - `log_copy`: the datanode that receives each change before it is acknowledged, or "".
    - `log_alone`: there should be such a datanode, but there is none.
    - `small_files`: in a cluster without datanodes, the bytes of small files stored with the metadata.
    - `logged`, `stored`, `copied`: the last commit number in the log, in the store and in the datanodes' archives.
    - `small_files_alone`: small files, at least those from mounts, are acknowledged once they are on the namenode's
      disk.
    """

    state: str = "open"
    detail: str = ""
    copied_until: float | None = None
    restored_until: float | None = None
    held: bool = False
    checked: float | None = None
    checking: bool = False
    damage: str = ""
    log_copy: str = ""
    log_alone: bool = False
    small_files: int | None = None
    logged: int | None = None
    stored: int | None = None
    copied: int | None = None
    small_files_alone: bool = False


class NamenodeInfo(Result, frozen=True):
    """The status of one namenode in a group.

    - `id`: its number, or None if a database holds the log.
    - `role`: `leader`, `follower` or `learner`. A learner does not vote until it has caught up.
    - `term`: increases with each change of leader.
    - `index`, `lag`: its last log index and the number of changes that it lacks, or None if unknown.
    """

    id: int | None
    url: str
    role: str
    term: int
    index: int | None
    lag: int | None


class GroupState(Result, frozen=True):
    """The group's namenodes (empty for a standalone namenode), and warnings that each name a problem and its fix."""

    namenodes: tuple[NamenodeInfo, ...] = ()
    warnings: tuple[str, ...] = ()


class BackupInfo(Result, frozen=True):
    """A metadata backup. It contains all changes made before `time`, in seconds since the epoch.

    `files` counts the files in the tree, and `bytes` is the size of the backup itself. After a comparison with the
    datanodes, `newer` describes the changes that the backup lacks, or is empty.
    """

    cluster_id: str
    epoch: int
    commit: int
    time: float
    files: int
    bytes: int
    newer: str = ""


class ExportInfo(Result, frozen=True):
    """An export: a directory whose files are stored on another machine's local disk.

    `state` is `alive`, or `away` if the files cannot be read. `relayed`: it is reached through the namenode instead of
    at `url`.
    """

    path: str
    exporter: str
    state: str
    url: str
    relayed: bool


class Finding(Result, frozen=True):
    """One finding of the cluster's health check.

    `code` is a stable identifier, and `severity` is `info`, `degraded` or `critical`. `summary` says what was found,
    `impact` what it means for the data, and `action` what to do.
    """

    code: str
    severity: str
    summary: str
    impact: str
    action: str


class ClusterHealth(Result, frozen=True):
    """The cluster's health, with `findings` sorted worst first.

    `state` is `ok`, `degraded` or `critical`, or `unknown` if the namenode reports none.
    """

    state: str = "unknown"
    findings: tuple[Finding, ...] = ()


class ClusterStatus(Result, frozen=True):
    """The state of the cluster and its datanodes.

    `replication` is `all` or a number. `level` and `newest_level` are both the format version that the namenode writes.
    `auth` is `required` if clients need a token, `open` if anyone may do anything, and empty if unknown.
    """

    cluster_id: str
    version: str
    protocol: int
    replication: str
    min_replicas: int
    uptime_s: float
    garbage_blocks: int
    nodes: tuple[DatanodeInfo, ...]
    repair: RepairProgress = RepairProgress()
    metadata: MetadataState = MetadataState()
    level: int = 1
    newest_level: int = 1
    auth: str = ""
    exports: tuple[ExportInfo, ...] = ()
    group: GroupState = GroupState()
    health: ClusterHealth = ClusterHealth()
    snapshot_bytes: int = 0
    erasure_saved_bytes: int = 0


class DatanodeUpgrade(Result, frozen=True):
    """A datanode's release. `version` is empty if it has not connected since the namenode started. `obstacle` says why
    it is refused, or is empty."""

    id: str
    url: str
    state: str
    version: str
    obstacle: str


class MountUpgrade(Result, frozen=True):
    """The release of a mount that is connected or may resume its session."""

    name: str
    connected: bool
    version: str


class UpgradeStatus(Result, frozen=True):
    """The software versions of the cluster's namenode, datanodes and mounts.

    `version` is the namenode's release. `level` and `newest_level` are both its storage format version.
    """

    level: int
    newest_level: int
    version: str
    nodes: tuple[DatanodeUpgrade, ...]
    mounts: tuple[MountUpgrade, ...]


class Problem(Result, frozen=True):
    """A finding of fsck. `kind` is `missing copies`, `lost` (no live replica) or `metadata` (a broken invariant)."""

    kind: str
    path: str
    detail: str
    block: str
    copies: int
    wanted: int


class Health(Result, frozen=True):
    """The result of fsck. `problem_count` counts all problems; `problems` may list only the first ones."""

    healthy: bool
    inodes: int
    blocks: int
    problem_count: int
    problems: tuple[Problem, ...]


class SnapshotInfo(Result, frozen=True):
    """A snapshot of the directory `path`. Ids increase with time.

    - `kind`: `named`; `hourly`, `daily` or `monthly` from a schedule; `auto`; or `delete`, before a recursive delete.
    - `expires_ns`: when it deletes itself, if it was created with a lifetime.
    - `retains`: the directory below which it keeps old data: the root, or the project that contains `path`.
    - `frees`: the bytes that only this snapshot holds, or None if that was not requested or is not known yet.
    - `revision`: changes when a purge may have removed files from it.
    """

    id: int
    name: str
    path: str
    kind: str
    created_ns: int
    expires_ns: int | None
    retains: str
    frees: int | None
    revision: int


class NewSnapshot(SnapshotInfo, frozen=True):
    """A newly created snapshot. It lacks the files of `exports`, the exports below its directory."""

    exports: tuple[str, ...]


class Version(Result, frozen=True):
    """A version of the entry at `path`, which can be read at the path `source`.

    `snapshot` is the newest snapshot that has it, taken at `snapshot_ns`. Both are None for the live version.
    """

    path: str
    snapshot: str | None
    snapshot_ns: int | None
    source: str
    info: FileInfo

    def as_json(self) -> dict[str, Any]:
        return super().as_json() | {"info": self.info.as_json()}


class Versions(Result, frozen=True):
    """A list of versions. `more` is set if the namenode cut it at its limit."""

    versions: tuple[Version, ...]
    more: bool

    def as_json(self) -> dict[str, Any]:
        return {"versions": [version.as_json() for version in self.versions], "more": self.more}


class Difference(Result, frozen=True):
    """An entry that was `added`, `removed` or `modified` between two states of a directory.

    `path` is relative to that directory. An added or removed directory stands for everything in it, and a modified one
    only for its own attributes. A rename is a removal and an addition.
    """

    change: str
    path: str
    type: str


class Restored(Result, frozen=True):
    """The result of an undelete or a rollback from `snapshots`, counted in entries.

    `kept` entries differ from the snapshot and were not overwritten. `saved_as` is the snapshot that a rollback took
    first.
    """

    snapshots: tuple[str, ...]
    restored: int
    kept: int
    removed: int
    saved_as: str | None


def info_of_attr(attr: Attr) -> FileInfo:
    """Convert attributes parsed from the headers of a HEAD response."""
    return FileInfo(
        type=attr.type.name.lower(),
        mode=attr.mode,
        uid=attr.uid,
        gid=attr.gid,
        nlink=attr.nlink,
        size=attr.size,
        allocated=attr.allocated,
        atime_ns=attr.atime_ns,
        mtime_ns=attr.mtime_ns,
        ctime_ns=attr.ctime_ns,
        ino=attr.ino,
        version=attr.version,
        etag=format_etag(attr) if attr.type is FileType.FILE else "",
        target=os.fsdecode(attr.target),
        rdev=attr.rdev,
        replication=attributes.format_replication(attr.replication),
    )


def info_of_body(body: messages.AttrBody) -> FileInfo:
    """Convert attributes from a JSON response."""
    return FileInfo(
        type=body.type,
        mode=int(body.mode, 8),
        uid=body.uid,
        gid=body.gid,
        nlink=body.nlink,
        size=body.size,
        allocated=body.allocated,
        atime_ns=body.atime_ns,
        mtime_ns=body.mtime_ns,
        ctime_ns=body.ctime_ns,
        ino=body.ino,
        version=body.version,
        etag=body.etag,
        target=os.fsdecode(decode_component(body.target_bytes)) if body.target_bytes else body.target,
        rdev=body.rdev,
        replication=body.replication,
        replicas=body.replicas,
    )


def usage_of_body(body: messages.DfBody) -> DiskUsage:
    return DiskUsage(**fields_of(body, DiskUsage))


def status_of_body(body: messages.ClusterBody) -> ClusterStatus:
    composed = {
        "nodes": tuple(DatanodeInfo(**fields_of(node, DatanodeInfo)) for node in body.nodes),
        "repair": RepairProgress(**fields_of(body.repair, RepairProgress)),
        "metadata": MetadataState(**fields_of(body.metadata, MetadataState)),
        "exports": tuple(ExportInfo(**fields_of(export, ExportInfo)) for export in body.exports),
        "health": ClusterHealth(
            body.health.state, tuple(Finding(**fields_of(one, Finding)) for one in body.health.findings)
        ),
        "group": GroupState(
            namenodes_of_body(body.group), tuple(f"{one.about}: {one.command}" for one in body.group.warnings)
        ),
    }
    return ClusterStatus(**(fields_of(body, ClusterStatus) | composed))


def namenodes_of_body(body: GroupBody) -> tuple[NamenodeInfo, ...]:
    return tuple(NamenodeInfo(**fields_of(one, NamenodeInfo)) for one in body.namenodes)


def backup_of_body(body: messages.BackupBody) -> BackupInfo:
    return BackupInfo(**fields_of(body, BackupInfo))


def upgrade_of_body(body: messages.UpgradeBody) -> UpgradeStatus:
    composed = {
        "nodes": tuple(DatanodeUpgrade(**fields_of(node, DatanodeUpgrade)) for node in body.nodes),
        "mounts": tuple(MountUpgrade(**fields_of(mount, MountUpgrade)) for mount in body.mounts),
    }
    return UpgradeStatus(**(fields_of(body, UpgradeStatus) | composed))


def fields_of(body: msgspec.Struct, kind: type[Any]) -> dict[str, Any]:
    """Return the values in `body` of the fields that the struct type `kind` declares."""
    return {name: getattr(body, name) for name in kind.__struct_fields__}


def health_of_body(body: messages.FsckBody) -> Health:
    problems = tuple(Problem(**fields_of(problem, Problem)) for problem in body.problems)
    return Health(body.healthy, body.inodes, body.blocks, body.problem_count, problems)
