"""What the client's methods return: frozen structs, made from the wire's messages. No I/O.

Sizes are bytes, times nanoseconds since the epoch, modes permission bits (07777), as in `os.stat`.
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
    """A file's attributes. `type` is `file`, `directory`, `symlink`, `fifo`, `character`, `block` or `socket`.

    `replication` is `default`, `all` or a number of copies; `replicas`, in the answer to a write, is the
    smallest number of datanodes that hold a part of it, or are to have it a moment later. `allocated` leaves holes out.
    What `os.stat_result` has, it has under the same names, but for the device.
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
        """The time of the last change of content, in seconds."""
        return self.mtime_ns / 1e9

    @property
    def st_mode(self) -> int:
        """Type and permissions together, for the functions of `stat`."""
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
        """For `--json`: the mode in octal, empty fields left out."""
        fields = {name: getattr(self, name) for name in FileInfo.__struct_fields__}
        fields["mode"] = f"{self.mode:04o}"
        optional = {"target": "", "rdev": 0, "etag": "", "replicas": None}
        return {key: value for key, value in fields.items() if key not in optional or value != optional[key]}


class Result(msgspec.Struct, frozen=True):
    def as_json(self) -> dict[str, Any]:
        """All fields by their names, for `--json`."""
        fields: dict[str, Any] = msgspec.to_builtins(self)
        return fields


class DiskUsage(Result, frozen=True):
    """`capacity`, `used` and `free` add up the live datanodes' volumes; `available` is what files can still
    take with the cluster's replication; `bytes` is what all files hold, each counted once."""

    capacity: int
    used: int
    free: int
    available: int
    bytes: int
    files: int
    directories: int
    nodes: int


class DatanodeInfo(Result, frozen=True):
    """A datanode. `state` is `alive`, `suspect`, `draining` or `dead`; `last_seen` is in seconds since the epoch.

    `slow`: writes avoid it for a while. `to_move`, of one that is drained: blocks that lack copies elsewhere,
    0 when it can be taken away, None while that is being found out.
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
    """It has no space for large writes."""
    domain: str = ""
    """Its failure domain."""


class RepairProgress(Result, frozen=True):
    """Blocks that are `short` of copies or `lost`, at the last look; copies that wait, run, and are done since
    the namenode started."""

    short: int = 0
    lost: int = 0
    waiting: int = 0
    running: int = 0
    done: int = 0


class MetadataState(Result, frozen=True):
    """The namenode's metadata. Times are in seconds since the epoch.

    `state` is `open`, `waiting` (until datanodes have shown that the metadata is the newest, or whether there is a
    cluster to be restored), `restoring`, or `checking` (it is checked before it is opened); `detail` says what it waits
    for, or which datanodes an open one refuses. `copied_until`: all changes up to then are on datanodes.
    `restored_until`: it was restored, or opened by force, and changes made elsewhere after that moment are missing.
    `held`: nothing is deleted from the datanodes until `release`. `checked`: when all of it was last found to be right;
    `checking`: it is checked now. `damage`: why the last metadata that was set aside was, and where it is. `log_copy`:
    the datanode that has each change before it is acknowledged, empty where there is none; `log_alone`: there is to be
    one. `small_files`: there are no datanodes, and so many bytes of small files are kept with the metadata. `logged`,
    `stored`, `copied`: the numbers of the last commits that the log has, the store, and the copies on datanodes.
    `small_files_alone`: small files, of mounts at least, are acknowledged when the namenode's disk alone has them.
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
    """A namenode of a group. `id`: its number, None where a database keeps the log. `role`: `leader`, `follower`, or
    `learner`, which does not vote before it has caught up. `term` grows whenever another one leads. `index`: how far
    its log goes; `lag`: changes that it lacks; None where that is not known."""

    id: int | None
    url: str
    role: str
    term: int
    index: int | None
    lag: int | None


class GroupState(Result, frozen=True):
    """The namenodes, none where there is a single one; `warnings` say what is wrong with them, and what helps."""

    namenodes: tuple[NamenodeInfo, ...] = ()
    warnings: tuple[str, ...] = ()


class BackupInfo(Result, frozen=True):
    """All of the metadata at one commit. `time`, in seconds since the epoch: all that was done before is in it.

    `files`: of the tree. `bytes`: of the backup itself. `newer`, of one that was compared with what the datanodes have:
    what it lacks, for people; empty where that is nothing.
    """

    cluster_id: str
    epoch: int
    commit: int
    time: float
    files: int
    bytes: int
    newer: str = ""


class ExportInfo(Result, frozen=True):
    """A directory whose files lie on the disk of another machine. `state`: `alive`, or `away`: then nobody reads
    them. `relayed`: it is reached through the namenode, and not at `url`."""

    path: str
    exporter: str
    state: str
    url: str
    relayed: bool


class Finding(Result, frozen=True):
    """One condition of the cluster. `code` is stable. `severity`: `info`, `degraded` or `critical`. `summary`: what was
    found. `impact`: what it means for the data. `action`: what to do."""

    code: str
    severity: str
    summary: str
    impact: str
    action: str


class ClusterHealth(Result, frozen=True):
    """`state`: `ok`, `degraded` or `critical`; `unknown` if the namenode reports none. `findings`: worst first."""

    state: str = "unknown"
    findings: tuple[Finding, ...] = ()


class ClusterStatus(Result, frozen=True):
    """The cluster and its datanodes. `replication` is `all` or a number. `level` and `newest_level` are both the
    format that the namenode writes. `auth`: `required` where clients need a token, `open` where everybody may do
    everything, empty where that is not known."""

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
    """Who runs which release. `version` is the namenode's; `level` and `newest_level` are both its format."""

    level: int
    newest_level: int
    version: str
    nodes: tuple[DatanodeUpgrade, ...]
    mounts: tuple[MountUpgrade, ...]


class Problem(Result, frozen=True):
    """`kind` is `missing copies`, `lost` (no copy on any live datanode) or `metadata` (a broken invariant)."""

    kind: str
    path: str
    detail: str
    block: str
    copies: int
    wanted: int


class Health(Result, frozen=True):
    """`problem_count` counts all problems, `problems` holds the first of them."""

    healthy: bool
    inodes: int
    blocks: int
    problem_count: int
    problems: tuple[Problem, ...]


def info_of_attr(attr: Attr) -> FileInfo:
    """From the headers of an answer to HEAD."""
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
    """From the JSON of an answer."""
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
    """The values of the message's fields that `kind` has too."""
    return {name: getattr(body, name) for name in kind.__struct_fields__}


def health_of_body(body: messages.FsckBody) -> Health:
    problems = tuple(Problem(**fields_of(problem, Problem)) for problem in body.problems)
    return Health(body.healthy, body.inodes, body.blocks, body.problem_count, problems)
