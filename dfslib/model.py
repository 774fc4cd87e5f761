"""The core data types of DFS: identifiers, inode attributes, extents and blocks. No I/O.

Structs that the metadata engine stores are `array_like`: they are msgpack arrays on disk and evolve by appending fields
with defaults. Times are nanoseconds since the epoch; sizes and offsets are bytes.

Structs that are numerous and cannot form reference cycles opt out of garbage collection (`gc=False`).
"""

from __future__ import annotations

import enum
import stat
from collections.abc import Iterator
from typing import Final, NewType

import msgspec

Buffer = bytes | bytearray | memoryview

InodeId = NewType("InodeId", int)
"""An inode number. A cluster never reuses one."""
BlockId = NewType("BlockId", int)
"""A 64-bit block id. Ids increase with time and are never reused. Sent as 16 hexadecimal digits."""
NodeId = NewType("NodeId", str)
"""A datanode's UUID, as 32 hexadecimal digits. It is stored on the datanode's volume and moves with it."""

ROOT: Final = InodeId(1)
INODES_END: Final = 1 << 40
"""The live tree's inode numbers are lower, so that a snapshot can number its version of each
(namenode/history/snapshots/numbers.py)."""
FLUSH_XATTR: Final = b"system.dfs.flush"
"""Reading this attribute on a mount waits until the namenode has all its changes. It fails with ETXTBSY on a timeout
and with EIO if a change was lost. Unlike syncfs(2), it reports a loss every time.
"""
FIRST_SNAPSHOT_INODE: Final = 1 << 60
"""Inode numbers from here up to those of exports belong to snapshots, and are read-only."""
FIRST_EXPORT_INODE: Final = 1 << 62
"""Inode numbers from here up belong to exports."""

SNAPSHOTS: Final = b".snapshots"
"""The unlisted entry through which each directory shows its snapshots. A stored entry of that name hides it."""

BLOCK_SIZE: Final = 64 << 20
"""The maximum block size, and the length of a chunk: no extent crosses the border between two chunks of a file."""
SHORT_EXTENT_BYTES: Final = 256 << 10
TAIL_BYTES: Final = 8 << 20
"""While a file grows, extents shorter than SHORT_EXTENT_BYTES at its end are merged in batches of this size."""
NAME_MAX: Final = 255
"""Bytes in a name, as on ext4 and XFS."""
PATH_MAX: Final = 4096
"""Bytes in a path or a symlink's target (limits.h)."""
SYMLINKS_MAX: Final = 40
"""Symbolic links followed before ELOOP (path_resolution(7))."""
ID_MAX: Final = (1 << 32) - 2
"""The largest uid or gid. The next value means "unchanged" in chown(2)."""
FILE_SIZE_MAX: Final = 1 << 60
"""Largest size of a file; far above any disk, below what would overflow an offset."""

REPLICATION_DEFAULT: Final = 0
"""The replication value that selects the cluster's default."""
REPLICATION_ALL: Final = -1
"""One replica on every datanode."""
REPLICATION_MAX: Final = 64
"""The largest numeric replication factor; anything higher is probably a mistake. `all` has no limit."""

CAPABILITY_XATTR: Final = b"security.capability"
"""A program's capabilities (capabilities(7)). A change of its content, owner or group removes them."""


class ServerKind(enum.StrEnum):
    """The kinds of server that join a cluster."""

    DATANODE = "datanode"
    EXPORTER = "exporter"
    GATEWAY = "gateway"
    AGENT = "volume agent"


ID_SUFFIXES: Final = {ServerKind.EXPORTER: "e0e0e0e0", ServerKind.GATEWAY: "9a7e9a7e", ServerKind.AGENT: "a6e7a6e7"}
"""The ends of node ids that are not a datanode's. A key is valid for one id, so a server cannot change its kind."""


class FileType(enum.IntEnum):
    FILE = 1
    DIRECTORY = 2
    SYMLINK = 3
    FIFO = 4
    CHARACTER = 5
    BLOCK = 6
    SOCKET = 7


TYPE_BITS: Final = {
    FileType.FILE: stat.S_IFREG,
    FileType.DIRECTORY: stat.S_IFDIR,
    FileType.SYMLINK: stat.S_IFLNK,
    FileType.FIFO: stat.S_IFIFO,
    FileType.CHARACTER: stat.S_IFCHR,
    FileType.BLOCK: stat.S_IFBLK,
    FileType.SOCKET: stat.S_IFSOCK,
}
"""The `st_mode` type bits of each file type (stat(2))."""


class Rights(enum.StrEnum):
    """The access level of a token."""

    READ = "ro"
    WRITE = "rw"
    """Read and write access."""
    ADMIN = "admin"
    """Full access, including administration."""


class UserRole(enum.StrEnum):
    """What a user with an account may do."""

    MEMBER = "member"
    """Use the home directory and the granted directories, subject to modes and ACLs."""
    ADMIN = "admin"
    """Everything that an admin token may do."""


class User(msgspec.Struct, frozen=True, array_like=True):
    """The non-root identity that a token acts as. File owners and modes are enforced against it.

    It has no permission at all on the `closed` directories. They are buckets whose policy confines the user to S3.
    """

    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    closed: frozenset[InodeId] = frozenset()

    @property
    def all_groups(self) -> tuple[int, ...]:
        return (self.gid, *self.groups)


class RetentionMode(enum.StrEnum):
    GOVERNANCE = "GOVERNANCE"
    COMPLIANCE = "COMPLIANCE"


class ObjectLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The retention and the legal hold of an S3 version (tree/object_lock.py).

    With a `mode`, it is retained until the date `until_us`, and until the lock clock reads `end_ns`. `has_hold` is None
    if no legal hold was ever set.
    """

    mode: RetentionMode | None = None
    until_us: int = 0
    end_ns: int = 0
    has_hold: bool | None = None


class Attr(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An inode. `mode` holds permission bits only (07777); the type is `type`.

    `version` changes whenever the content does, and never repeats.
    `allocated` counts the bytes that extents cover, excluding holes.
    `parent` is set only for directories and for the files that hold history, and `target` only for symbolic links.
    `immutable`, for files only, forbids all changes to the content and attributes.
    `btime_ns` is the birth time, or 0 for an inode from before format 8 or in an export.
    `acl` (see tree/acls.py), `default_acl` and `capability` (`security.capability`) are empty if absent. They are
    stored here because permission checks and writes need them without another request.
    `project` is the top directory of the project that the inode belongs to, or 0.
    `is_team` is set for a team folder and what is in it (tree/teams.py).
    `lock` is set for a file that has had a retention or a legal hold in a bucket with object lock.
    """

    ino: InodeId
    type: FileType
    mode: int
    uid: int = 0
    gid: int = 0
    nlink: int = 1
    size: int = 0
    allocated: int = 0
    atime_ns: int = 0
    mtime_ns: int = 0
    ctime_ns: int = 0
    version: int = 0
    rdev: int = 0
    parent: InodeId = InodeId(0)
    target: bytes = b""
    replication: int = REPLICATION_DEFAULT
    immutable: bool = False
    btime_ns: int = 0
    acl: bytes = b""
    default_acl: bytes = b""
    capability: bytes = b""
    project: InodeId = InodeId(0)
    is_team: bool = False
    lock: ObjectLock | None = None

    @property
    def is_dir(self) -> bool:
        return self.type is FileType.DIRECTORY

    @property
    def is_sealed(self) -> bool:
        """Whether this is the closed file of a version (tree/versions.py), which clients must see as freed."""
        return not self.nlink and self.parent != 0 and self.ino < FIRST_SNAPSHOT_INODE

    @property
    def unprivileged_mode(self) -> int:
        """The file's mode after a write by an unprivileged user, or after any chown (inode(7)).

        Setuid is cleared, and so is setgid if the group may execute. Directories keep both bits.
        """
        return self.mode if self.is_dir else self.mode & ~(0o6000 if self.mode & 0o010 else 0o4000)


class AclChange(msgspec.Struct, frozen=True, array_like=True):
    """A new access or `default` ACL, as the value of its extended attribute. An empty value removes the ACL.

    `clear_setgid` is set if the caller is not in the file's group and lacks CAP_FSETID.
    """

    default: bool
    value: bytes
    clear_setgid: bool = False


def clamped_time(time_ns: int) -> int:
    """Clamp a time to the range that an inode can store, 1677 to 2262, as utimensat(2) does."""
    return max(-(1 << 63), min(time_ns, (1 << 63) - 1))


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A directory entry with the attributes of its inode."""

    name: bytes
    attr: Attr


class Extent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Maps `length` bytes at `offset` in a file to the bytes at `block_offset` in `block`."""

    offset: int
    length: int
    block: BlockId
    block_offset: int = 0

    @property
    def end(self) -> int:
        return self.offset + self.length


class BlockRef(msgspec.Struct, frozen=True):
    """A block that was written: its whole size, CRC32C, and the datanodes that hold it durably."""

    block: BlockId
    size: int
    crc32c: int
    nodes: tuple[NodeId, ...]


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """The file range that part of a block was written for. Stored with the block, for recovery without metadata.

    `ino` is 0 if the file did not exist yet when the block was written.
    """

    path: bytes
    ino: InodeId
    offset: int
    length: int
    block_offset: int = 0


def format_block(block: BlockId) -> str:
    return f"{block:016x}"


def parse_block(text: str) -> BlockId:
    """Parse a block id of 16 lower-case hexadecimal digits. Raises ValueError."""
    if len(text) != 16 or not set(text) <= set("0123456789abcdef"):
        raise ValueError(f"{text!r} is not a block id (16 hexadecimal digits)")
    return BlockId(int(text, 16))


def format_etag(attr: Attr) -> str:
    """Return the strong ETag of a file's content (RFC 9110, 8.8.3), including the quotes."""
    return f'"{attr.ino:x}-{attr.version:x}"'


def is_in_snapshot(ino: int) -> bool:
    """Return whether an inode number belongs to a `.snapshots` directory or to something below one."""
    return FIRST_SNAPSHOT_INODE <= ino < FIRST_EXPORT_INODE


def kind_of(node: str) -> ServerKind:
    return next((kind for kind, suffix in ID_SUFFIXES.items() if node.endswith(suffix)), ServerKind.DATANODE)


LOST_FOUND: Final = b"lost+found"
"""The top-level directory in which the namenode and mounts store recovered and conflicting files."""
_NUMBERED_MAX: Final = 10_000


def numbered(name: bytes) -> Iterator[bytes]:
    """Yield candidate names for a file in LOST_FOUND: `name`, `name (2)`, `name (3)` and so on."""
    yield name
    yield from (name[: NAME_MAX - 8] + b" (%d)" % number for number in range(2, _NUMBERED_MAX))
