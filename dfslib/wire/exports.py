"""What is asked of who exports a folder: the files of the folder, where they are, by their paths in it.

An **export** is a directory of the tree whose files lie on the disk of another machine, the exporter's. The namenode
has the directory's inode and knows who that is; it has no entry below it. Nobody reads there without a pass of the
namenode, which is for the one exporter and expires.

    mount                        namenode                                   exporter
      │ Lookup, GetAttr ───────────► │   the directory, like any other           │
      │ Lookup, ReadDirectory in it ►│   Failure EXDEV                           │
      │ GetExport(ino) ────────────► │                                           │
      │ ◄──────────── Exporter(url)  │   address and pass in one                 │
      │ GET url, a WebSocket ───────────────────────────────────────────────────►│
      │ Ask(number, operation) ─────────────────────────────────────────────────►│   many at a time
      │ ◄────────────────────────────────────────── Answer / Failure (number) ───│   in any order
      │ ◄────────────────────────────────────── Changed(directory, names) ───────│   unasked

Frames are binary, a msgpack array each, of one or more of these: what is short goes together. Whoever asks names what
he means by its path below the folder: names with `/` between them, b"" for the folder itself. The exporter keeps
nothing of who asks that outlives a connection, but for locks: one that broke off is opened anew, after another
`GetExport` (the exporter may have another address), and what changes nothing is asked again; a change is repeated
under its name (`Ask.request`).

A client that knows inodes remembers by which name in which directory it came to each. `Attr.ino` is unique in the
whole tree: below 2^62 are the tree's own, above it those of exports; but for the export's directory itself, which has
the tree's number. Where a path leads to another number than it did, the name leads elsewhere by now, and the file
that was meant is ESTALE. So a change says which inode is `meant` by its path, and `within` which directory its name
lies: where it is another one, nothing is changed. 0 stands for any.

The exporter's own programs change what they like. A client asks again for names and attributes that are older than
CACHED_S, but for those of a listing that `is_watched`: of what happens to these it is told by `Changed`, once for
each name until it lists the directory again, and it may go by them for WATCHED_S. An answer comes behind all
`Changed` of what had happened before it was asked for. What these were on their way for while a listing was, may be
in it as it was before. When the connection ends, nobody tells any more. The kernel does not say everything:
directories, whose times change by what is in them, and files that have several names, are never watched.

`Attr.version` stands for one content: it is another one whenever inode, size, mtime or ctime are. `Read` gives bytes
of that version, or fails with ESTALE: so a file that was opened has the one content that it had then, or an error.
Whoever opens a file asks `Stat` for its version: those of `ReadDirectory` may be of a file that is being written in
the same tick of the disk's clock.

`Write` and `Sync` are answered with a **verifier** (as in RFC 1813, 3.3.7), which is another one once the exporter's
machine has started anew, or a sync in the folder has failed. A write may be lost where a later `Sync` has another.

Locks are on the exporter's disk, where its own programs meet them. They belong to a client, which says who it is by
`client=NAME` in the URL, a name that nobody guesses, and has them still if it comes again within KEPT_S after its last
connection broke off. With `holds=1` it says that it relies on that: where they are gone, it is refused with ELOCKLOST.

An exporter may be anybody's machine: a client believes no name that has a `/`, or is `.` or `..` (`require_listing`).

Errors are codes of errors.py. EAWAY, of the namenode, is EIO at once: the exporter is not there. After EACCES at the
beginning of a connection the pass has expired; a connection ends with its pass.

The namenode itself asks by `GET /exports/INO?ask=…`, one operation in base64url, and is answered with its result; it
signs as it does towards datanodes. `GET /exports/INO/PATH` is a file for everybody who shows a pass for it, with ranges
and conditions.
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

CACHED_S: Final = 1.0
"""For so long a client may go by names and attributes that it was told."""
WATCHED_S: Final = 30.0
"""And for so long where it hears of changes. The kernel tells nobody of what is written through mmap(2) until the file
is closed, nor of a further name, by which the file may then be changed."""
READ_MAX: Final = 1 << 20
"""Bytes in one answer."""
SHORT_MAX: Final = 64 << 10
"""Of what may go together with others: none comes near FRAME_MAX."""
RANGES_MAX: Final = 32
"""Of short reads in one question."""
ENTRIES_MAX: Final = 1000
"""In one answer: half a megabyte at most, with long names and links."""
FRAME_MAX: Final = 4 << 20
KEPT_S: Final = 10.0
"""For so long the locks of a client are kept that has no connection."""

Path = Annotated[bytes, msgspec.Meta(max_length=4096)]
Offset = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class Stat(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """-> Found. `follow`: what a symbolic link leads to, as long as that lies in the folder."""

    path: Path
    follow: bool = False


class ReadDirectory(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """-> Entries behind the name `after`, up to `limit` of them."""

    path: Path
    after: Path = b""
    limit: Annotated[int, msgspec.Meta(ge=1)] = ENTRIES_MAX


class Read(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """-> Data: bytes [start, end) of the file, fewer at its end, and READ_MAX at most. Stale where it has another
    version now."""

    path: Path
    version: int
    start: Offset
    end: Offset


class Seek(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """-> Position, as lseek(2) with SEEK_DATA, or with SEEK_HOLE for a `hole`. NoSuchOffset, Stale."""

    path: Path
    version: int
    start: Offset
    hole: bool = False


class GetXattrs(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """-> Xattrs: all that the exporter may read"""

    path: Path
    follow: bool = False


class GetSpace(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """-> Space of the disk on which the folder is"""


class Create(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """-> Found. A file, a directory, a symbolic link (with `target`) or a FIFO. Exists where the name is taken, unless
    it is not `exclusive` and a file is there. `uid`, `gid`: as far as the exporter may give files away."""

    path: Path
    kind: FileType
    mode: int
    uid: int = 0
    gid: int = 0
    target: Path = b""
    exclusive: bool = True
    within: int = 0


class Link(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """-> Found. `path` has the name `to`, too."""

    path: Path
    to: Path
    meant: int = 0
    to_within: int = 0


class Rename(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """-> Found, as rename(2)"""

    path: Path
    to: Path
    noreplace: bool = False
    within: int = 0
    to_within: int = 0


class Removal(enum.IntEnum):
    FILE = 1
    DIRECTORY = 2
    """An empty one."""
    EITHER = 3
    TREE = 4
    """Whatever is there, with all that is in it; not in one step."""


class Remove(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """-> Done. A name goes; links are not followed."""

    path: Path
    what: Removal
    within: int = 0


class SetAttr(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """-> Found. None leaves as it is; `size` cuts a file, or lengthens it with a hole. `ino`: the file is open
    for writing, as in `Write`. `opens`: it is being opened for that; AccessDenied where its mode forbids it."""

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
    """-> Found, with the new version. `ino`: Stale where the path leads to another file by now. `start` None: at its
    end. The file's owner is not held to its mode, which counted when he opened it (as in RFC 1813, 4.4)."""

    path: Path
    ino: int
    start: Offset | None
    data: bytes


class SetXattr(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """-> Found. `value` None: it is taken away."""

    path: Path
    name: Path
    value: bytes | None
    create: bool = False
    replace: bool = False
    meant: int = 0


class Sync(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """-> Done, when all of the file is on disk. `Write` alone leaves that open."""

    path: Path
    meant: int = 0


class SetLock(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """-> Found, the file as it is under the lock; WouldBlock. On bytes from `start` to `end`, or on all by flock(2).
    `owner`: whose it is, of those at this client."""

    path: Path
    ino: int
    owner: int
    write: bool
    start: Offset = 0
    end: Offset = LOCK_END
    flock: bool = False


class Unlock(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """-> Done"""

    ino: int
    owner: int
    start: Offset = 0
    end: Offset = LOCK_END
    flock: bool = False


class GetLock(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """-> HeldLock, one that is in the way of such a lock, or Done"""

    path: Path
    ino: int
    owner: int
    write: bool
    start: Offset = 0
    end: Offset = LOCK_END


class ReadShort(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """-> Pieces: as many `Read` of one version, (start, end) each, of SHORT_MAX bytes at most."""

    path: Path
    version: int
    ranges: Annotated[list[tuple[Offset, Offset]], msgspec.Meta(min_length=1, max_length=RANGES_MAX)]


class Open(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """-> Content: a file that is going to be read. Links are not followed. With all of its bytes if these are not more
    than `most`."""

    path: Path
    most: Annotated[int, msgspec.Meta(ge=0)] = 0


Locking = SetLock | Unlock | GetLock
"""NotSupported where the folder is not there to be changed, and without a `client`."""
Change = Create | Link | Rename | Remove | SetAttr | Write | SetXattr | Sync
"""ReadOnly where the folder is not there to be changed, except for `Sync`."""
Operation = Stat | ReadDirectory | Open | Read | ReadShort | Seek | GetXattrs | GetSpace | Locking | Change


class Found(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """With `target` for symbolic links. `allocated`: without holes. `before`: the version that a change has met, by
    which a client tells its own changes from those of others; 0 where it is not known. `verifier`: of a `Write`."""

    attr: Attr
    before: int = 0
    verifier: int = 0


class Entries(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Sorted by name. `more`: ask again behind the last one. `directory`: its number as in Attr.ino, or, of the folder
    itself, the tree's. `is_watched`: see above."""

    entries: list[Entry]
    more: bool
    directory: InodeId = InodeId(0)
    is_watched: bool = False


class Data(msgspec.Struct, frozen=True, array_like=True, tag=3):
    data: bytes


class Position(msgspec.Struct, frozen=True, array_like=True, tag=4):
    offset: int


class Xattrs(msgspec.Struct, frozen=True, array_like=True, tag=5):
    values: dict[bytes, bytes]


class Space(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Bytes; `available` to who exports. `files`: inodes, in all and free."""

    total: int
    free: int
    available: int
    files: int = 0
    files_free: int = 0


class Done(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """`verifier`: of a `Sync`."""

    verifier: int = 0


class HeldLock(msgspec.Struct, frozen=True, array_like=True, tag=8):
    write: bool
    start: int
    end: int


class ExportContent(msgspec.Struct, frozen=True, array_like=True, tag=9):
    attr: Attr
    data: bytes | None = None


class Pieces(msgspec.Struct, frozen=True, array_like=True, tag=10):
    data: list[bytes]


Result = Found | Entries | Data | Position | Xattrs | Space | Done | HeldLock | ExportContent | Pieces


class Ask(msgspec.Struct, frozen=True, array_like=True):
    """`request`: a name for a change, not to be guessed. Sent again with it, it is done once, and answered alike."""

    number: int
    operation: Operation
    request: Annotated[str, msgspec.Meta(max_length=128)] = ""


class ExportAnswer(msgspec.Struct, frozen=True, array_like=True, tag=1):
    number: int
    result: Result


class Failure(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """`error` is a code of errors.py."""

    number: int
    error: str
    message: str = ""


class Changed(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Something happened to these names in a directory (`Entries.directory`), or to what they lead to. None: to any of
    them. Directory 0: anywhere."""

    directory: InodeId
    names: list[bytes] | None = None


ASKS_MAX: Final = 32
"""In one frame."""
Said = ExportAnswer | Failure | Changed


def require_listing(entries: Sequence[Entry], after: bytes) -> None:
    """Another machine's word is no way out of a directory, and no listing without an end. Raises InputOutput unless
    these are names behind `after`, in their order."""
    for entry in entries:
        try:
            check_name(entry.name)
        except DfsError:
            raise InputOutput("the machine that has this directory tells a name that is none") from None
        if entry.name in (b".", b"..") or entry.name <= after:
            raise InputOutput("the machine that has this directory does not tell its names in their order")
        after = entry.name


encode: Final = msgspec.msgpack.Encoder().encode
decode_asks: Final = msgspec.msgpack.Decoder(Annotated[list[Ask], msgspec.Meta(max_length=ASKS_MAX)]).decode
decode_operation: Final = msgspec.msgpack.Decoder(Operation).decode
decode_result: Final = msgspec.msgpack.Decoder(Result).decode
decode_said: Final = msgspec.msgpack.Decoder(list[Said]).decode
