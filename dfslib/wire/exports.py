"""The protocol with which mounts and the namenode access the files of an exported folder.

An **export** is a directory of the tree whose files are on the disk of another machine, the exporter. The namenode
stores the directory's inode and its exporter, but no entries below it. Access requires an access token from the
namenode, which is valid for one exporter and expires.

    mount                        namenode                                   exporter
      │ Lookup, GetAttr ───────────► │   the directory, like any other           │
      │ Lookup, ReadDirectory in it ►│   Failure EXDEV                           │
      │ GetExport(ino) ────────────► │                                           │
      │ ◄──────────── Exporter(url)  │   the URL includes the token              │
      │ GET url, a WebSocket ───────────────────────────────────────────────────►│
      │ Ask(number, operation) ─────────────────────────────────────────────────►│   many at a time
      │ ◄──────────────────────────────────── ExportAnswer / Failure (number) ───│   in any order
      │ ◄────────────────────────────────────── Changed(directory, names) ───────│   pushed

**Frames.** Each binary frame is a msgpack array of one or more messages, so short ones can be batched. Below, "client"
means a mount or the namenode. It names files by their path in the folder, with b"" for the folder itself. Except for
locks, the exporter keeps no client state beyond a connection. After a disconnect, the client repeats `GetExport` (the
address may have changed), reconnects, and resends its requests. A change keeps its id (`Ask.request`), so it is
applied only once.

**Inode numbers.** A client that uses inodes remembers the directory and name through which it found each. `Attr.ino` is
unique in the whole tree: numbers below 2^62 are the tree's own, and those above belong to exports. The export's top
directory has its number from the tree. If a path now has a different number, the file that was meant is ESTALE. So a
change states the inode that is `meant` by its path, or the directory that its name is `within`, and changes nothing
if that differs. 0 matches any.

**Caching.** The exporter's local programs may change anything, so a client caches names and attributes for CACHED_S
only. If a listing `is_watched`, it caches them for WATCHED_S and receives `Changed`, once per name until it lists the
directory again. A result follows all `Changed` messages for events before its request. A listing may show the old
state of a name whose `Changed` was in flight at the same time. Notifications end with the connection. Directories,
whose times change with their contents, and files with several hard links are never watched, because the kernel does
not report all their changes.

**Versions.** `Attr.version` identifies one content, and changes with the inode, size, mtime or ctime. `Read` returns
bytes of that version or fails with ESTALE, so an open file has the content it had when opened, or gives an error. To
open a file, get its version from `Stat`: one from `ReadDirectory` may belong to a file that is being written within
the same tick of the disk's clock.

**Durability.** `Write` and `Sync` return a verifier (as in RFC 1813, 3.3.7), which changes when the exporter's machine
reboots, the exporter is killed with unsynced files, or a sync in the folder fails. A write may have been lost if a
later `Sync` returns a different verifier.

**Locks** are taken on the exporter's disk, so its local programs see them. They belong to a client, which identifies
itself with an unguessable `client=NAME` in the URL, and keeps them if it reconnects within KEPT_S of losing its last
connection. With `holds=1` it states that it holds locks, and is refused with ELOCKLOST if they are gone.

**Trust.** An exporter may be anyone's machine, so a client rejects names that contain `/` or are `.` or `..`
(`require_listing`).

**Errors** are the codes of errors.py. EAWAY from the namenode means that the exporter is offline, and becomes EIO at
once. EACCES when connecting means that the token has expired; a connection also ends when its token does.

**Plain HTTP.** The namenode sends one base64url operation in `GET /exports/INO?ask=…`, signed like its requests to
datanodes, and gets the result in the response. `GET /exports/INO/PATH` serves a file, with ranges and conditions, to
any caller with an access token for it.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Annotated, Final

import msgspec

from dfslib.errors import DfsError, InputOutput
from dfslib.model import Attr, Entry, FileType, InodeId
from dfslib.wire.paths import check_name
from dfslib.wire.session import LOCK_END
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.unknown import REFUSAL, is_unknown, split_request

CACHED_S: Final = 1.0
"""How long a client may cache names and attributes."""
WATCHED_S: Final = 30.0
"""How long it may cache those that are watched. The limit remains because the kernel reports neither writes through
mmap(2) before the file is closed, nor a new hard link through which the file can be changed.
"""
READ_MAX: Final = 1 << 20
"""The most data bytes in one result."""
SHORT_MAX: Final = 64 << 10
"""The largest message that may be batched with others, so that a frame stays far below FRAME_MAX."""
RANGES_MAX: Final = 32
"""The most ranges in one `ReadShort`."""
ENTRIES_MAX: Final = 1000
"""The most entries in one result: up to half a megabyte with long names and link targets."""
FRAME_MAX: Final = 4 << 20
KEPT_S: Final = 10.0
"""How long the exporter keeps the locks of a disconnected client."""

Path = Annotated[bytes, msgspec.Meta(max_length=4096)]
Offset = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class Stat(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Client to exporter: get attributes. Returns `Found`. `follow` resolves a symbolic link within the folder."""

    path: Path
    follow: bool = False


class ReadDirectory(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Client to exporter: list up to `limit` entries after the name `after`. Returns `Entries`."""

    path: Path
    after: Path = b""
    limit: Annotated[int, msgspec.Meta(ge=1)] = ENTRIES_MAX


class Read(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Client to exporter: read bytes [start, end) of a file, up to its end or READ_MAX. Returns `Data`.

    Fails with Stale if the file no longer has this `version`.
    """

    path: Path
    version: int
    start: Offset
    end: Offset


class Seek(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Client to exporter: find the next data, or with `hole` the next hole, as lseek(2) does. Returns `Position`.

    Fails with NoSuchOffset or Stale.
    """

    path: Path
    version: int
    start: Offset
    hole: bool = False


class GetXattrs(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Client to exporter: get all extended attributes that the exporter can read. Returns `Xattrs`."""

    path: Path
    follow: bool = False


class GetSpace(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Client to exporter: get the usage of the folder's file system. Returns `Space`."""


class Create(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Client to exporter: create a file, directory, symbolic link (with `target`) or FIFO. Returns `Found`.

    Fails with Exists if the name is taken, unless it is a file and `exclusive` is false. `uid` and `gid` apply as far
    as the exporter may change ownership.
    """

    path: Path
    kind: FileType
    mode: int
    uid: int = 0
    gid: int = 0
    target: Path = b""
    exclusive: bool = True
    within: int = 0


class Link(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """Client to exporter: create `to` as a hard link to `path`. Returns `Found`."""

    path: Path
    to: Path
    meant: int = 0
    to_within: int = 0


class Rename(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Client to exporter: rename `path` to `to`, as rename(2) does. Returns `Found`."""

    path: Path
    to: Path
    noreplace: bool = False
    within: int = 0
    to_within: int = 0


class Removal(enum.IntEnum):
    """The kinds of entry that `Remove` may remove."""

    FILE = 1
    DIRECTORY = 2
    """An empty directory."""
    EITHER = 3
    TREE = 4
    """Any entry, recursively. This is not atomic."""


class Remove(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Client to exporter: remove an entry, without following symbolic links. Returns `Done`."""

    path: Path
    what: Removal
    within: int = 0


class SetAttr(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Client to exporter: change attributes; None leaves one unchanged. Returns `Found`.

    `size` truncates a file or extends it with a hole. `ino` is set if the file is open for writing, as in `Write`.
    `opens` means that it is being opened for writing, which fails with AccessDenied if its mode forbids that.
    """

    path: Path
    follow: bool = True
    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    atime_ns: int | None = None
    mtime_ns: int | None = None
    size: Offset | None = None
    ino: int = 0
    opens: bool = False
    meant: int = 0


class Write(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Client to exporter: write at `start`, or append if that is None. Returns `Found` with the new version.

    Fails with Stale if the path no longer leads to `ino`. The file's owner may write regardless of its mode, which was
    checked at open (as in RFC 1813, 4.4).
    """

    path: Path
    ino: int
    start: Offset | None
    data: bytes


class SetXattr(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Client to exporter: set an extended attribute, or remove it if `value` is None. Returns `Found`."""

    path: Path
    name: Path
    value: bytes | None
    create: bool = False
    replace: bool = False
    meant: int = 0


class Sync(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Client to exporter: make a file durable, which `Write` alone does not. Returns `Done`."""

    path: Path
    meant: int = 0


class SetLock(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Client to exporter: lock bytes `start` to `end`, or the whole file with `flock`. Fails with WouldBlock.

    Returns `Found` with the file's attributes under the lock. `owner` identifies the lock's owner within this client.
    """

    path: Path
    ino: int
    owner: int
    write: bool
    start: Offset = 0
    end: Offset = LOCK_END
    flock: bool = False


class Unlock(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Client to exporter: release a lock taken by `SetLock`. Returns `Done`."""

    ino: int
    owner: int
    start: Offset = 0
    end: Offset = LOCK_END
    flock: bool = False


class GetLock(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Client to exporter: test for a conflicting lock. Returns `HeldLock`, or `Done` if there is none."""

    path: Path
    ino: int
    owner: int
    write: bool
    start: Offset = 0
    end: Offset = LOCK_END


class ReadShort(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Client to exporter: read several [start, end) ranges of one version, up to SHORT_MAX bytes. Returns `Pieces`."""

    path: Path
    version: int
    ranges: Annotated[list[tuple[Offset, Offset]], msgspec.Meta(min_length=1, max_length=RANGES_MAX)]


class Open(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Client to exporter: open a file for reading, without following symbolic links. Returns `ExportContent`.

    The result includes the file's data if it has at most `most` bytes.
    """

    path: Path
    most: Annotated[int, msgspec.Meta(ge=0)] = 0


Locking = SetLock | Unlock | GetLock
"""These fail with NotSupported on a read-only export, or if the URL has no `client`."""
Change = Create | Link | Rename | Remove | SetAttr | Write | SetXattr | Sync
"""These fail with ReadOnly on a read-only export, except for `Sync`."""
Operation = Stat | ReadDirectory | Open | Read | ReadShort | Seek | GetXattrs | GetSpace | Locking | Change


class Found(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Exporter to client: an entry's attributes, with `target` for a symbolic link and `allocated` without holes.

    `before` is the version just before a change, or 0 if unknown; it lets a client distinguish its own changes from
    those of others. `verifier` is set for `Write`.
    """

    attr: Attr
    before: int = 0
    verifier: int = 0


class Entries(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Exporter to client: a page of a listing, sorted by name. If `more`, continue after the last name.

    `directory` is the listed directory's inode number. If `is_watched`, the client will receive `Changed` for it.
    """

    entries: list[Entry]
    more: bool
    directory: InodeId = InodeId(0)
    is_watched: bool = False


class Data(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Exporter to client: the bytes requested by `Read`."""

    data: bytes


class Position(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Exporter to client: the offset found by `Seek`."""

    offset: int


class Xattrs(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Exporter to client: an entry's extended attributes."""

    values: dict[bytes, bytes]


class Space(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Exporter to client: file system usage in bytes and inodes. `available` is what the exporter's user can use."""

    total: int
    free: int
    available: int
    files: int = 0
    files_free: int = 0


class Done(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Exporter to client: the request succeeded. `verifier` is set for `Sync`."""

    verifier: int = 0


class HeldLock(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """Exporter to client: a lock that conflicts with the one in `GetLock`."""

    write: bool
    start: int
    end: int


class ExportContent(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Exporter to client: the attributes of an opened file, and its data if it is small enough."""

    attr: Attr
    data: bytes | None = None


class Pieces(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Exporter to client: the bytes of each range of `ReadShort`, in order."""

    data: list[bytes]


Result = Found | Entries | Data | Position | Xattrs | Space | Done | HeldLock | ExportContent | Pieces


class Ask(msgspec.Struct, frozen=True, array_like=True):
    """Client to exporter: a file operation, with a number that matches it to its reply.

    For an operation that changes files, `request` is an unguessable id. A retry with the same id gets the same result
    and is not applied again.
    """

    number: int
    operation: Operation
    request: Annotated[str, msgspec.Meta(max_length=128)] = ""


class ExportAnswer(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Exporter to client: the result of the request (`Ask`) with this number."""

    number: int
    result: Result


class Failure(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Exporter to client: the request (`Ask`) with this number failed. `error` is a code from errors.py."""

    number: int
    error: str
    message: str = ""


class Changed(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Exporter to client, pushed: these entries of a watched directory, or their files, have changed.

    `directory` is an `Entries.directory`, or 0 for all. If `names` is None, any entry may have changed.
    """

    directory: InodeId
    names: list[bytes] | None = None


ASKS_MAX: Final = 32
"""The most requests in one frame."""
Said = ExportAnswer | Failure | Changed


def require_listing(entries: Sequence[Entry], after: bytes) -> None:
    """Raise InputOutput unless the entries have valid names, in ascending order after `after`.

    An exporter is not trusted: it must not lead a client out of a directory or into an endless listing.
    """
    for entry in entries:
        try:
            check_name(entry.name)
        except DfsError:
            raise InputOutput("the exporter of this directory sent an invalid file name") from None
        if entry.name in (b".", b"..") or entry.name <= after:
            raise InputOutput("the exporter of this directory sent '.', '..' or an unsorted listing")
        after = entry.name


encode: Final = msgspec.msgpack.Encoder().encode
_decode_asks: Final = msgspec.msgpack.Decoder(Annotated[list[Ask], msgspec.Meta(max_length=ASKS_MAX)]).decode
decode_operation: Final = msgspec.msgpack.Decoder(Operation).decode
decode_result: Final = msgspec.msgpack.Decoder(Result).decode
_decode_said: Final = msgspec.msgpack.Decoder(list[Said]).decode


def decode_asks(frame: bytes) -> tuple[list[Ask], list[Said]]:
    """Return the requests in a frame, and the answers to those of a later release. Raises one of UNDECODABLE."""
    try:
        return _decode_asks(frame), []
    except UNDECODABLE:
        known, refusals = [], list[Said]()
        for ask in msgspec.msgpack.decode(frame, type=Annotated[list[msgspec.Raw], msgspec.Meta(max_length=ASKS_MAX)]):
            if (found := split_request(ask)) is not None and is_unknown(found[1], Operation):
                refusals.append(Failure(found[0], REFUSAL.code, REFUSAL.message))
            else:
                known.append(ask)
        return _decode_asks(encode(known)), refusals


def decode_said(frame: bytes) -> list[Said]:
    """Return the messages in a frame, without the pushes of a later release. Raises one of UNDECODABLE."""
    try:
        return _decode_said(frame)
    except UNDECODABLE:
        messages = msgspec.msgpack.decode(frame, type=list[msgspec.Raw])
        return _decode_said(encode([one for one in messages if not is_unknown(one, Said)]))
