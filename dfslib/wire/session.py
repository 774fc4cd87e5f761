"""Messages of a mount's session (`GET /session`, a WebSocket): msgpack, one message a binary frame.

    mount                                              namenode
      │ Hello ─────────────────────────────────────────► │   the first frame; a session to resume, or ""
      │ ◄──────────────────────────────────────── Welcome│   or Failure, and the connection ends
      │ Request(seq, operation) ───────────────────────► │   many at a time
      │ ◄──────────────────────── Answer / Failure (seq) │   in any order
      │ ◄──────────────────────────────── Invalidate ... │   pushes, in order with the answers

Order is a promise: what was committed before an answer was made, by anybody, was pushed before that answer is
sent. So an answer is never newer than the invalidations that came before it.

A session outlives its connection for `Welcome.grace_s`. A mount that resumes it in time sends the requests again
that it has no answer to, with their numbers: each is done once (`Request.seq` with the session's id names it).
A namenode that was started since (`Welcome.restarted`) knows the session, but not what it has open and locked: the
mount first opens its files and claims its locks (`SetLock.reclaim`) again; its first request of another kind, which
may be an empty Forget, says that this was all. After the grace time `Hello.session` is refused with Stale: the mount
begins a new session and does the same there, and others may have had its locks meanwhile. Of what is written, that
under a lost lock is refused (`Commit.generation`). A mount without a connection is told of no changes: it drops every
cache.

A mount that has been told of a file and of the names that lead to it may open it without asking, for `Welcome.leave_s`
behind the beginning of the last request that was answered. Before somebody changes the file, or where one of the names
leads, the namenode takes that back (`Recall`), and waits until the mount has said so (`GaveBack`) or the time is over.

Messages are arrays. Within one protocol version (version.py) they change only by appending fields with defaults.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from dfslib.model import BlockId, BlockRef, Extent, FileType, InodeId, NodeId, Rights
from dfslib.wire.answers import (
    Attributes,
    Content,
    Delegation,
    Done,
    Entries,
    Exporter,
    Followed,
    Grant,
    Grants,
    Layout,
    LockAnswer,
    Names,
    Numbers,
    Result,
    SpaceAnswer,
    Target,
    Value,
)
from dfslib.wire.open_modes import OpenMode, OpenModes, Probe, Probed
from dfslib.wire.pushes import Invalidate, Node, Nodes, Recall, Waiting
from dfslib.wire.versions import Version

__all__ = [
    "Attributes",
    "Content",
    "Delegation",
    "Done",
    "Entries",
    "Exporter",
    "Followed",
    "Grant",
    "Grants",
    "Invalidate",
    "Layout",
    "LockAnswer",
    "Names",
    "Node",
    "Nodes",
    "Numbers",
    "Recall",
    "Result",
    "SpaceAnswer",
    "Target",
    "Value",
    "Waiting",
]  # with all that is here

FRAME_MAX: Final = 4 << 20
NEAR_MAX: Final = 64
"""Datanodes that a mount names as those of its host: one for each disk of a large one."""
FULL_MAX: Final = 64
"""Datanodes that a mount finds full, one after the other, before it gives a write up."""
INLINE_MAX: Final = 128 << 10
"""Bytes that `Write` may carry itself; more goes to the datanodes first and is then committed."""
RequestNames = Annotated[list[Annotated[str, msgspec.Meta(max_length=128)]], msgspec.Meta(max_length=64)]
"""Each `session:seq`."""
Inode = Annotated[InodeId, msgspec.Meta(ge=0)]
"""As a mount names it: a number that has a place among the metadata's keys. msgpack has none above 64 bits."""
Block = Annotated[BlockId, msgspec.Meta(ge=0)]
NOTHING: Final = InodeId(0)
"""No inode has this number."""
ALL_OF_THEM: Final = NOTHING
LOCK_END: Final = (1 << 63) - 1
"""Last byte of a lock that reaches to the end of the file, whatever its size."""


STEPS_MAX: Final = 256
"""In one `Follow`."""
STEP_BYTES_MAX: Final = 64 << 10
"""That a `Write` among them has."""
DEAD_MAX: Final = 64
"""Sessions that one mount has end."""


class Greeting(msgspec.Struct, frozen=True, array_like=True):
    """The fields that begin a `Hello` in every protocol version. `name` identifies the mount to operators:
    `host:/mnt/point`."""

    protocol: int
    name: str


class Hello(Greeting, frozen=True):
    """A mount's first frame. `session`: the one to resume, or "". `dead`: sessions of mounts whose process has died,
    which end at once."""

    session: str = ""
    dead: Annotated[list[str], msgspec.Meta(max_length=DEAD_MAX)] = []
    version: Version = ""
    time_ms: int = 0
    """As in `Request`."""


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """`restarted`: the namenode knows the session, but not what is open and locked: it has been started since. The
    mount opens and claims its locks again, before all else. `rights`: of the token that the mount has shown.
    `leave_s`: see above; 0 where it is to ask. `reserve`: as in `Nodes`."""

    session: str
    cluster_id: str
    grace_s: float
    nodes: list[Node]
    restarted: bool = False
    rights: Rights = Rights.WRITE
    leave_s: float = 0.0
    reserve: int | None = None


# ---------------------------------------------------------------------------------------------- operations


class Lookup(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """-> Attributes. The session has the name and the inode cached from then on. `file`: where it is a small one, it
    is told as by `Open`, with leave to open it."""

    parent: Inode
    name: bytes
    file: bool = False


class GetAttr(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """-> Attributes"""

    ino: Inode


class SetAttr(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """-> Attributes. None leaves as it is. `kill_privileges` clears setuid, and setgid of what its group may
    execute. `generation`: as in `Commit`, where there is a `size`. `grow`: a file that is longer than `size` stays as
    it is."""

    ino: Inode
    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    size: int | None = None
    atime_ns: int | None = None
    mtime_ns: int | None = None
    kill_privileges: bool = False
    generation: int = 0
    grow: bool = False


class ReadDirectory(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """-> Entries: up to `limit` behind the name `after`. All of them are cached from then on. `files`: with where the
    bytes of small ones are, for who is going to open them."""

    ino: Inode
    after: bytes
    limit: int
    files: bool = False


class Create(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """-> Attributes (`created` tells whether it is new). `exclusive`: Exists where the name is taken, else the
    file that has it; only regular files can be not exclusive. `open`: as `Open` does with `open_mode`, in
    the same step."""

    parent: Inode
    name: bytes
    kind: FileType
    mode: int
    uid: int
    gid: int
    rdev: int = 0
    target: bytes = b""
    exclusive: bool = True
    open: bool = False
    open_mode: OpenMode = OpenMode.READ


class Link(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """-> Attributes of the inode"""

    ino: Inode
    parent: Inode
    name: bytes


class Unlink(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """-> Done"""

    parent: Inode
    name: bytes


class Rmdir(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """-> Done"""

    parent: Inode
    name: bytes


class Rename(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """-> Done"""

    parent: Inode
    name: bytes
    new_parent: Inode
    new_name: bytes
    noreplace: bool = False
    exchange: bool = False


class Open(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """-> Attributes with `extents` where they are few. The inode is kept, even without a name, until as many
    `Close`. NotFound where it is gone: the name that led here leads elsewhere. `receipt`: what `Attributes` had with it
    when it was opened last. InUse if `open_mode` conflicts with another mount's. `held`: in a recovery, the modes in
    which programs already have the file open; they are never refused."""

    ino: Inode
    receipt: Annotated[str, msgspec.Meta(max_length=128)] = ""
    open_mode: OpenMode = OpenMode.READ
    held: OpenModes = []


class Close(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """-> Done. `count` opens of the inode have ended."""

    ino: Inode
    count: Annotated[int, msgspec.Meta(ge=0)] = 1


class GetLayout(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """-> Layout: the extents that overlap bytes [start, end). Where they do not fit into a frame: the first of them
    with `may_cut` (`Layout.cut_at`), else InputOutput."""

    ino: Inode
    start: int
    end: int
    may_cut: bool = False


class Allocate(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """-> Grants: so many new blocks for this file, held for the session until they are committed or given up.
    `near`: datanodes of the mount's host, of which one is to have the first copy. `full`: datanodes that have just
    had no room for these bytes, which the namenode may not know yet; none of them is granted."""

    ino: Inode
    count: int = 1
    near: Annotated[list[NodeId], msgspec.Meta(max_length=NEAR_MAX)] = []
    full: Annotated[list[NodeId], msgspec.Meta(max_length=FULL_MAX)] = []


class Commit(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """-> Attributes, and `offset` where the first byte went. Points the file at blocks that were written.

    Extents' offsets are the file's; with `append` they count from the end of the file as it then is. `size`: cut
    or lengthen the file to this first. `mtime_ns`: when it was written; the ctime is the same. BlockGone where a
    block is not held for this session: send its bytes again. `generation`: of the locks that programs of the mount
    have on the file (`Done.generation`), 0 without any; LockLost where they have been lost. `repeats`: the requests
    (`session:seq`) of sessions that were lost since, of which this is a repetition: where one of them was done, this is
    answered alike, and nothing is done. `version`: of the file before them, where they may be too old for the namenode
    to know; ConditionFailed, and nothing done, where it has another one by now.
    """

    ino: Inode
    extents: list[Extent]
    blocks: list[BlockRef]
    append: bool = False
    mtime_ns: int | None = None
    kill_privileges: bool = False
    size: int | None = None
    generation: int = 0
    repeats: RequestNames = []
    version: int = 0


class Piece(msgspec.Struct, frozen=True, array_like=True):
    offset: int
    data: bytes


class Write(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """-> Attributes, and `offset`, as `Commit`: but the bytes are here, at most INLINE_MAX of them together, and
    the namenode brings them to the datanodes. `sync`: on their disks before the answer, not only in their memory."""

    ino: Inode
    pieces: list[Piece]
    append: bool = False
    sync: bool = False
    mtime_ns: int | None = None
    kill_privileges: bool = False
    generation: int = 0
    repeats: RequestNames = []
    version: int = 0

    @property
    def size(self) -> int:
        """Bytes of all pieces."""
        return sum(len(piece.data) for piece in self.pieces)


class Abandon(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """-> Done. These blocks are not going to be committed. `failed`: datanodes that did not take them in time."""

    blocks: list[Block]
    failed: list[NodeId] = []


class Sync(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """-> Done, when all that was committed of the file, or of the directory's names, is on disks"""

    ino: Inode


class GetXattr(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """-> Value"""

    ino: Inode
    name: bytes


class SetXattr(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """-> Done"""

    ino: Inode
    name: bytes
    value: bytes
    create: bool = False
    replace: bool = False


class ListXattrs(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """-> Names"""

    ino: Inode


class RemoveXattr(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """-> Done"""

    ino: Inode
    name: bytes


class Punch(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """-> Attributes. Bytes [start, end) become a hole; the size stays. `generation`: as in `Commit`."""

    ino: Inode
    start: int
    end: int
    generation: int = 0


class CopyRange(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """-> Attributes of the target. The two share the blocks; no data moves. What is committed is copied.
    `generation`: as in `Commit`, of the target. `whole`: ConditionFailed, and nothing done, where the source does not
    have all of the range; else it is copied as far as it goes."""

    source: Inode
    source_offset: int
    target: Inode
    target_offset: int
    length: int
    generation: int = 0
    whole: bool = False


class GetLock(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """-> LockAnswer: a lock that is in the way of this one, or None"""

    ino: Inode
    owner: int
    write: bool
    start: int
    end: int


class SetLock(msgspec.Struct, frozen=True, array_like=True, tag=25):
    """-> Done with a `generation`, at once or, with `wait`, when it is granted; WouldBlock, Deadlock. A flock
    (`flock`) and a POSIX lock never meet. `owner` is unique in the session. `kind`: 0 read, 1 write, 2 unlock. `end` is
    the last byte. `reclaim`: it was held before, in this `generation`, and the namenode has been started since or the
    session has been lost; LockLost where somebody may have had it meanwhile. `receipt`: for a reclaim, what `Done` had
    when the lock was granted."""

    ino: Inode
    owner: int
    kind: int
    start: int
    end: int
    pid: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] = 0
    flock: bool = False
    wait: bool = False
    reclaim: bool = False
    generation: int = 0
    receipt: Annotated[bytes, msgspec.Meta(max_length=64)] = b""


class CancelLock(msgspec.Struct, frozen=True, array_like=True, tag=26):
    """-> Done. Stop waiting in request `seq`, which then answers WouldBlock unless it was granted already."""

    seq: int


class GetSpace(msgspec.Struct, frozen=True, array_like=True, tag=27):
    """-> SpaceAnswer"""


class Forget(msgspec.Struct, frozen=True, array_like=True, tag=28):
    """-> Done. The session has nothing of these inodes cached any more."""

    inodes: list[Inode]


class Goodbye(msgspec.Struct, frozen=True, array_like=True, tag=29):
    """-> Done. The session ends now: locks are released, what is open without a name goes."""


class NoteAccess(msgspec.Struct, frozen=True, array_like=True, tag=30):
    """-> Done. Files were read last at these times, (inode, nanoseconds) each; ctimes stay."""

    times: list[tuple[Inode, int]]


class ReadDeferred(msgspec.Struct, frozen=True, array_like=True, tag=31):
    """-> Value: the bytes of a block that is on no datanode yet. NotFound where it is by now: the layout is an old
    one. `ino`: the file for which it is read, which has bytes [start, end) of the block."""

    block: Block
    ino: Inode = InodeId(0)
    start: int = 0
    end: int = 0


class GetExport(msgspec.Struct, frozen=True, array_like=True, tag=32):
    """-> Exporter: who has the files of a directory that is an export (exports.py). InvalidArgument if it is not
    one, ExporterAway."""

    ino: Inode


class GaveBack(msgspec.Struct, frozen=True, array_like=True, tag=33):
    """-> Done. The mount does not rely on what `Recall` number `number` was about, and has opened what it had open of
    it. `directories`: it completes nothing there any more, and has told all that it has done; ALL_OF_THEM stands for
    all that it had. `idle`: it has flushed these and changes nothing there without `Delegate.resume`, but goes on
    relying on them as on a read lease. `refused`: it cannot forget the recalled directories, and still caches them."""

    number: int
    directories: list[Inode] = []
    idle: list[Inode] = []
    refused: bool = False


class Delegate(msgspec.Struct, frozen=True, array_like=True, tag=34):
    """-> Delegation. The mount wants to complete itself what programs do in a directory. `resume`: it has the
    directory's names under an idle lease, so the answer has none."""

    ino: Inode
    resume: bool = False


class Reserve(msgspec.Struct, frozen=True, array_like=True, tag=35):
    """-> Numbers, for inodes that the mount is going to make."""

    count: Annotated[int, msgspec.Meta(ge=1, le=1 << 16)]


class Step(msgspec.Struct, frozen=True, array_like=True):
    """What the mount has done. `ino`: what it has made, removed, renamed or changed. `replaced`: what had the new
    name, or the file of which bytes are written over. `version`: of the file that it removes or replaces, if known.
    `named`: the file that it writes had a name, so the bytes must not vanish with a file that others have removed."""

    operation: Create | Link | Unlink | Rmdir | Rename | SetAttr | Write | Open | Close
    time_ns: Annotated[int, msgspec.Meta(ge=0)]
    ino: Inode
    replaced: Inode = NOTHING
    version: int = 0
    named: bool = False

    @property
    def opens(self) -> int:
        """How much more often the inode is open behind it."""
        if isinstance(self.operation, Close):
            return -self.operation.count
        return isinstance(self.operation, Open) or (isinstance(self.operation, Create) and self.operation.open)


_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 32)]
"""Sums of some still fit into JSON's numbers."""


class Follow(msgspec.Struct, frozen=True, array_like=True, tag=36):
    """-> Followed. These are done in their order, or none of them. `repeats`: as in `Commit`. For operators: `untold`
    steps are to come behind these, and `lost` files have errors that no program has been told of; where that alone has
    changed, there are no steps."""

    steps: Annotated[list[Step], msgspec.Meta(max_length=STEPS_MAX)]
    repeats: RequestNames = []
    untold: _Count = 0
    lost: _Count = 0


class Transferred(msgspec.Struct, frozen=True, array_like=True, tag=40):
    """The bytes that programs have read and written since the last report. It has no answer and is not sent again."""

    read_bytes: Annotated[int, msgspec.Meta(ge=0)]
    written_bytes: Annotated[int, msgspec.Meta(ge=0)]


Operation = (
    Lookup | GetAttr | SetAttr | ReadDirectory | Create | Link | Unlink | Rmdir | Rename | Open | Close | GetLayout
    | Allocate | Commit | Write | Abandon | Sync | GetXattr | SetXattr | ListXattrs | RemoveXattr | Punch
    | CopyRange | GetLock | SetLock | CancelLock | GetSpace | Forget | Goodbye | NoteAccess
    | ReadDeferred | GetExport | GaveBack | Delegate | Reserve | Follow | Probed | Transferred
)  # fmt: skip


_NAMING: Final = ("ino", "parent", "new_parent", "source", "target")


def named_in(operation: Operation) -> list[InodeId]:
    """The inodes that a request is about."""
    return [InodeId(ino) for field in _NAMING if isinstance(ino := getattr(operation, field, None), int)]


class Request(msgspec.Struct, frozen=True, array_like=True):
    """`seq` grows; `done_below`: the mount has the answers to all requests before this one, so that the namenode
    may forget them."""

    seq: int
    operation: Operation
    done_below: int = 0
    time_ms: int = 0
    """The mount's wall clock, to detect skew; 0 in most requests."""


# ------------------------------------------------------------------------------------------ namenode's frames


class Answer(msgspec.Struct, frozen=True, array_like=True, tag=1):
    seq: int
    result: Result


class Failure(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """`error` is a code of errors.py. `seq` is -1 for the connection as a whole."""

    seq: int
    error: str
    message: str = ""


FromNamenode = Welcome | Answer | Failure | Invalidate | Nodes | Recall | Waiting | Probe

encode: Final = msgspec.msgpack.Encoder().encode
decode_greeting: Final = msgspec.msgpack.Decoder(Greeting).decode
decode_hello: Final = msgspec.msgpack.Decoder(Hello).decode
decode_request: Final = msgspec.msgpack.Decoder(Request).decode
decode_from_namenode: Final = msgspec.msgpack.Decoder(FromNamenode).decode
