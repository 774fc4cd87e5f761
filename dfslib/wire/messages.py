"""JSON bodies of the HTTP interface. Field names are the interface: /openapi.json lists them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated, Final, TypeVar

import msgspec
from msgspec import Meta

from dfslib.errors import DfsError, InvalidArgument, ShortWrite, from_code
from dfslib.model import Extent
from dfslib.server_urls import check_url
from dfslib.version import FORMAT_VERSION
from dfslib.wire.given_keys import OwnKeyBody, ReadingKeyBody
from dfslib.wire.group import GroupBody
from dfslib.wire.health import ClusterHealthBody
from dfslib.wire.members import ExportBody
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import Version, VersionNumber

T = TypeVar("T")

Amount = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
"""Of bytes or blocks. Sums of a cluster's datanodes are Python's, and have no bound."""
Port = Annotated[int, Meta(ge=1, le=65535)]
PAGE_MAX: Final = 20_000
"""Blocks in one page of a report, which is one transaction; datanodes send 5,000."""
BATCH_MAX: Final = 10_000
"""Files in a batch."""
DOWNLOADING_MAX: Final = 2000
"""Blocks that a heartbeat lists as needed by downloads: 40 KB, for up to 125 GiB of files."""
DOWNLOADERS_MAX: Final = 500
"""Tokens whose downloads a heartbeat reports."""
Incarnation = Annotated[str, Meta(max_length=64)]
"""The name of one process of a datanode; empty if its volume could not record one."""


class ErrorBody(msgspec.Struct, frozen=True):
    error: str
    message: str
    path: str = ""


class ShortWriteBody(ErrorBody, frozen=True):
    """Too few datanodes took a block. `failed`: those that did not; with ENOSPC, those that are full."""

    failed: list[str] = []


class AttrBody(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A file's attributes. `mode` is octal, as in `0644`; `replication` is `default`, `all` or a number.

    `replicas`, in the answer to a write, is the smallest number of datanodes that hold a block of it, or are to
    have it a moment later.
    `path_bytes` and `target_bytes` are percent-encoded, and there only where the text beside them is not
    exact because the bytes are no UTF-8. `atime`, `mtime` and `ctime` are seconds with nine decimals as text:
    JavaScript and jq round the numbers of nanoseconds beside them.
    """

    path: str = ""
    path_bytes: str = ""
    name: str = ""
    name_bytes: str = ""
    ino: int
    type: str
    mode: str
    uid: int
    gid: int
    nlink: int
    size: int
    allocated: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int
    atime: str = ""
    mtime: str = ""
    ctime: str = ""
    version: int
    rdev: int = 0
    target: str = ""
    target_bytes: str = ""
    replication: str
    etag: str = ""
    replicas: int | None = None


class ListingBody(msgspec.Struct, frozen=True):
    """Entries of a directory, sorted by the bytes of their names. `more`: ask again after the last one."""

    entries: list[AttrBody]
    more: bool


class LocationBody(msgspec.Struct, frozen=True):
    """Where a file's content is to be had."""

    location: str


class UploadBody(msgspec.Struct, frozen=True):
    """A new upload: its id, and the seconds without a part after which it is dropped."""

    upload: str
    idle_s: int


class PartBody(msgspec.Struct, frozen=True):
    """A stored part of an upload: its bytes, and the fewest datanodes that hold a block of it (0 if it is empty)."""

    size: int
    replicas: int


class XattrsBody(msgspec.Struct, frozen=True):
    """Extended attributes; the values are base64."""

    xattrs: dict[str, str]


class NodeBody(msgspec.Struct, frozen=True):
    """A datanode. `last_seen` is in seconds since the epoch; sizes are in bytes.

    `slow`: writes avoid it for a while. `to_move`, of one that is drained: blocks that lack copies elsewhere,
    0 when it can be taken away, None while that is being found out. `full`: it has no space for large writes; small
    ones may still fit while it is `writable`.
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
    domain: str = ""
    """Datanodes in one failure domain can fail together."""


class RepairBody(msgspec.Struct, frozen=True):
    """Repair of copies: blocks that lack some and blocks that are lost at the last look; copies that wait,
    run, and are done since the namenode started."""

    short: int = 0
    lost: int = 0
    waiting: int = 0
    running: int = 0
    done: int = 0
    misplaced: int = 0
    """Blocks with enough replicas in too few failure domains."""


class MetadataBody(msgspec.Struct, frozen=True):
    """The namenode's metadata and its copies on the datanodes. Times are in seconds since the epoch.

    `state`: `open`, or `waiting` (until datanodes have shown that the metadata is the newest, or whether there is a
    cluster to be restored), or `restoring`, or `checking` (the store is checked before it is opened); `detail` says
    what it waits for, or which datanodes an open one refuses. `copied_until`: all changes up to then are on datanodes.
    `restored_until`: the metadata was restored, or opened by force, and changes made elsewhere after that moment are
    missing. `held`: nothing is deleted from the datanodes until the operator releases it. `checked`: when all of the
    store was last found to be right; `checking`: it is checked now. `damage`: why the last store that was set aside
    was, and where it is. `log_copy`: the datanode that has each change before it is acknowledged, empty where there is
    none; `log_alone`: there is to be one. `small_files`: there are no datanodes, and so many bytes of small files are
    kept with the metadata. `logged`, `stored`, `copied`: the numbers of the last commits that the log has, the store,
    and the copies on datanodes; None where that is not known.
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


class BackupBody(msgspec.Struct, frozen=True):
    """A file of all metadata at one commit. `time`: when that was, in seconds since the epoch; all changes that were
    acknowledged before are in it. `files` and `bytes`: of the tree, and of the backup itself. `newer`, where it was
    compared: what datanodes were brought that it lacks, for people."""

    cluster_id: str
    epoch: int
    commit: int
    time: float
    files: int
    bytes: int
    newer: str = ""


class ClusterBody(msgspec.Struct, frozen=True):
    """`level` and `newest_level` are both the format that the namenode writes. `auth`:
    "required" where clients need a token, "open" where everybody may do everything, empty where that is not known."""

    cluster_id: str
    version: str
    protocol: int
    replication: str
    min_replicas: int
    uptime_s: float
    garbage_blocks: int
    nodes: list[NodeBody]
    repair: RepairBody = RepairBody()
    metadata: MetadataBody = MetadataBody()
    level: int = FORMAT_VERSION
    newest_level: int = FORMAT_VERSION
    auth: str = ""
    exports: list[ExportBody] = []
    group: GroupBody = GroupBody()
    health: ClusterHealthBody = ClusterHealthBody()


class DfBody(msgspec.Struct, frozen=True):
    """`capacity`, `used` and `free` add up the live datanodes' disks, each counted once; `available` is what new files
    can take until writes are refused; `bytes` is what all files hold, each counted once."""

    capacity: int
    used: int
    free: int
    available: int
    bytes: int
    files: int
    directories: int
    nodes: int


class ProblemBody(msgspec.Struct, frozen=True):
    """`kind` is `missing copies`, `lost` (no replica on a reachable datanode), `misplaced` (replicas in too few failure
    domains) or `metadata` (a broken invariant)."""

    kind: str
    path: str
    detail: str
    block: str = ""
    copies: int = 0
    wanted: int = 0


class FsckBody(msgspec.Struct, frozen=True):
    """`problem_count` counts all problems, `problems` holds the first of them."""

    healthy: bool
    inodes: int
    blocks: int
    problem_count: int
    problems: list[ProblemBody]


class EnrolRequest(msgspec.Struct, frozen=True):
    """A datanode that has no key of this namenode asks for one."""

    node_id: str


class EnrolAnswer(msgspec.Struct, frozen=True):
    """`key`: hexadecimal, of this datanode alone. `salt`: which one it is."""

    salt: Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\Z")]
    key: Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]


class Introduction(msgspec.Struct, frozen=True):
    """The fields that a datanode's or exporter's first request has in every protocol version (version.py)."""

    node_id: str
    protocol: VersionNumber
    version: Version = ""


class JoinRequest(msgspec.Struct, frozen=True):
    """`url` is empty where the namenode is to use the address it sees, with `port`.

    `epoch`: of the cluster as the datanode last met it; a namenode of an earlier one is out of date. `protocol`,
    `version`: see `Introduction`. `position`: the newest one of the metadata that it was ever brought; empty where it
    does not know.

    `incarnation`: random, of this process and no other, or empty where the datanode has none. `starts`: how many
    processes have joined with this volume, this one included. `ancestors`: the incarnations of those before, the
    latest one last, as far as the volume remembers them.

    `domain`: its failure domain. `filesystem`: equal for datanodes that share free space. Both are empty if unknown.
    """

    node_id: str
    cluster_id: str
    protocol: VersionNumber
    port: Port
    url: str
    public_url: str
    capacity: Amount
    used: Amount
    free: Amount
    blocks: Amount
    epoch: Amount = 0
    version: Version = ""
    position: str = ""
    incarnation: Incarnation = ""
    starts: Amount = 0
    ancestors: Annotated[list[Incarnation], Meta(max_length=1000)] = []
    ended: Amount = 0
    """How many of the last `ancestors` ran in this very folder, and so have surely ended."""
    domain: Annotated[str, Meta(max_length=255)] = ""
    filesystem: Annotated[str, Meta(max_length=255)] = ""

    def __post_init__(self) -> None:
        check_urls(url=self.url, public_url=self.public_url)


class JoinAnswer(msgspec.Struct, frozen=True):
    """The datanode reports its blocks next, in pages; then it heartbeats.

    `epoch` counts how often the cluster's metadata was restored; the datanode stores it durably. `readings`: the keys
    of passes for reading that it must accept, each encrypted with its own key (security/keys.py); it makes passes with
    the first. `time_s`: the time by which passes expire.
    """

    cluster_id: str
    url: str
    epoch: Amount = 0
    time_s: float = 0.0
    readings: list[ReadingKeyBody] = []


class ReportRequest(msgspec.Struct, frozen=True):
    """The blocks a datanode holds whose ids are in (after, last block of the page], sorted.

    `last`: there are none after these. `incarnation`: with which it joined.
    """

    node_id: str
    after: int
    blocks: Annotated[list[int], Meta(max_length=PAGE_MAX)]
    last: bool
    incarnation: Incarnation = ""

    def __post_init__(self) -> None:
        _check_blocks(after=[self.after], blocks=self.blocks)


class ReportAnswer(msgspec.Struct, frozen=True):
    """`delete`: blocks of this page that no file uses."""

    delete: list[int]


class HeartbeatRequest(msgspec.Struct, frozen=True):
    """`free` already leaves out what the datanode reserves. `leaving`: it stops now. `ready`: an answer has said so.

    `copied`: blocks that it was told to copy and now has durably. `failed`: those it could not copy. `bad`: blocks that
    it had and found damaged. Each is told until an answer has come. `position` as in the join. `incarnation`: with
    which it joined. `stored_bytes`, `sent_bytes`: since its process started. `readings`: the names of the keys of
    reading that it was told of last, in that order.
    """

    node_id: str
    capacity: Amount
    used: Amount
    free: Amount
    blocks: Amount
    leaving: bool = False
    copied: list[int] = []
    failed: list[int] = []
    bad: list[int] = []
    ready: bool = False
    position: str = ""
    incarnation: Incarnation = ""
    stored_bytes: Amount = 0
    sent_bytes: Amount = 0
    readings: Annotated[list[str], Meta(max_length=1000)] = []
    downloading: Annotated[list[Amount], Meta(max_length=DOWNLOADING_MAX)] | None = []
    """The blocks that current downloads need. None: they are too many to list, or not known in advance."""
    downloaded: Annotated[dict[str, Amount], Meta(max_length=DOWNLOADERS_MAX)] = {}
    """Bytes of files sent since the previous heartbeat, by the id of the client's token; "" without one."""
    time_ms: Amount = 0
    """The datanode's wall clock; 0 if it is not given."""

    def __post_init__(self) -> None:
        _check_blocks(copied=self.copied, failed=self.failed, bad=self.bad)


class CopyOrder(msgspec.Struct, frozen=True):
    """Get this block from one of these peers, and keep it. `crc32c`: of its bytes."""

    block: int
    size: int
    urls: list[str]
    crc32c: int | None = None


class HeartbeatAnswer(msgspec.Struct, frozen=True):
    """What the datanode is to do: blocks to delete, blocks to copy from peers, and (`report`) report all again.

    `whole`: nobody is away and no copies are to be made; a datanode that was told so once is ready. `time_s`,
    `readings`: as in the answer to the join, the latter only where the datanode knows others. `root`: the name of the
    root key to whose keys it is to change, if it has one; `key`: that one, where it cannot make it itself.
    """

    delete: list[int]
    copy: list[CopyOrder] = []
    report: bool = False
    whole: bool = True
    time_s: float = 0.0
    readings: list[ReadingKeyBody] = []
    root: str = ""
    key: OwnKeyBody | None = None


class UpgradeNodeBody(msgspec.Struct, frozen=True):
    """A datanode. `version` is empty if it has not connected since the namenode started. `obstacle` says why it is
    refused, or is empty."""

    id: str
    url: str
    state: str
    version: str
    obstacle: str
    features: list[str] = []


class UpgradeMountBody(msgspec.Struct, frozen=True):
    """A mount that is connected or may resume its session."""

    name: str
    connected: bool
    version: str
    obstacle: str = ""
    features: list[str] = []


class UpgradeBody(msgspec.Struct, frozen=True):
    """Who runs which release. `version` is the namenode's; `level` and `newest_level` are both its format. `features`
    and `possible` never change, but are required fields of the public API."""

    level: int
    newest_level: int
    version: str
    nodes: list[UpgradeNodeBody]
    mounts: list[UpgradeMountBody]
    features: list[str] = []
    possible: bool = False


class LayoutBody(msgspec.Struct, frozen=True):
    """Where a file's bytes lie. Gaps between extents are zeros."""

    ino: int
    version: int
    size: int
    mtime_ns: int
    extents: list[Extent]


class BatchPart(msgspec.Struct, frozen=True):
    """The bytes from `start` up to `end` of a file. `path`: absolute, percent-encoded as in a URL."""

    path: str
    start: Amount = 0
    end: Amount | None = None


class BatchBody(msgspec.Struct, frozen=True):
    """Files to be read with one request."""

    files: Annotated[list[BatchPart], Meta(max_length=BATCH_MAX)]


class LocateBody(msgspec.Struct, frozen=True):
    """URLs of the datanodes that hold a block and can be asked."""

    urls: list[str]


class CopiesOfBlock(msgspec.Struct, frozen=True):
    """`urls`: of the datanodes that have the block and can be asked."""

    block: int
    urls: list[str]


class CopiesBody(msgspec.Struct, frozen=True):
    """Of a file's blocks. `reading`: the pass to be shown where they are read."""

    reading: str
    blocks: list[CopiesOfBlock]


class BlockBody(msgspec.Struct, frozen=True):
    """Answer to a PUT of a block: what is durably stored, as the datanode saw it."""

    block: str
    size: int
    crc32c: str


class GrantedBody(msgspec.Struct, frozen=True):
    """Answer to a PUT with a grant: the datanodes that have the block, those that were too slow, and those that
    could not take it."""

    block: str
    size: int
    crc32c: str
    nodes: list[str]
    slow: list[str]
    failed: list[str]


class MetadataFileBody(msgspec.Struct, frozen=True):
    """A file of the namenode's metadata on a datanode; `size` in bytes."""

    name: str
    size: int
    crc32c: str


class MetadataListBody(msgspec.Struct, frozen=True):
    """Sorted by name."""

    files: list[MetadataFileBody]


class LogFilesBody(msgspec.Struct, frozen=True):
    """Names of files of the namenode's log, sorted."""

    files: list[str]
    position: str = ""
    """What they lead to (positions.py); empty where that is not known."""


class WelcomeBody(msgspec.Struct, frozen=True):
    """What a program is told at `/`. `links` are relative to it."""

    name: str
    version: str
    links: dict[str, str]


class ActivityBody(msgspec.Struct, frozen=True):
    """The last minutes, a value for each `every_s` seconds, the latest one last: requests answered, and bytes that
    datanodes stored and sent."""

    every_s: float
    requests: list[int]
    stored_bytes: list[int]
    sent_bytes: list[int]


class HealthBody(msgspec.Struct, frozen=True):
    status: str


def check_urls(**urls: str) -> None:
    """Raises ValueError that names the field, unless each is empty or a server's."""
    for field, url in urls.items():
        try:
            if url:
                check_url(url)
        except ValueError as error:
            raise ValueError(f"`{field}` {error}") from None


def _check_blocks(**fields: Sequence[int]) -> None:
    """Raises ValueError that names the field, unless all are model.BlockId: msgspec has no bound above 63 bits."""
    for field, blocks in fields.items():
        if blocks and not (min(blocks) >= 0 and max(blocks) < 1 << 64):
            raise ValueError(f"`{field}` has no ids of blocks")


def encode(body: msgspec.Struct | Sequence[msgspec.Struct]) -> bytes:
    """With a newline at the end, for who reads it in a terminal."""
    return encode_part(body) + b"\n"


def encode_part(body: msgspec.Struct | Sequence[msgspec.Struct]) -> bytes:
    """As it stands within another message."""
    return msgspec.json.encode(body)


def encode_layout(ino: int, version: int, size: int, mtime_ns: int, parts: Iterable[bytes]) -> bytes:
    """A LayoutBody whose extents are in some lists that are encoded already."""
    body = encode_part(LayoutBody(ino, version, size, mtime_ns, []))
    return body.removesuffix(b"]}") + b",".join(part[1:-1] for part in parts if part != b"[]") + b"]}\n"


def decode(data: bytes, kind: type[T]) -> T:
    """Raises InvalidArgument where `data` is not such a message."""
    try:
        return msgspec.json.decode(data, type=kind)
    except UNDECODABLE as error:
        raise InvalidArgument(f"not a {kind.__name__}: {error}") from None


def encode_error(error: DfsError) -> bytes:
    path = error.path.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    message = error.message.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    if isinstance(error, ShortWrite) and error.failed:
        return encode(ShortWriteBody(error=error.code, message=message, path=path, failed=list(error.failed)))
    return encode(ErrorBody(error=error.code, message=message, path=path))


def is_error(data: bytes) -> bool:
    """Whether an answer's body is an error of DFS."""
    try:
        msgspec.json.decode(data, type=ErrorBody)
    except UNDECODABLE:
        return False
    return True


def decode_error(data: bytes, status: int, path: str = "") -> DfsError:
    """The error in an answer. One that is not ours (a proxy's page) is told by its status alone."""
    try:
        body = msgspec.json.decode(data, type=ShortWriteBody)
    except UNDECODABLE:
        code = {404: "ENOENT", 502: "EUNAVAILABLE", 503: "EUNAVAILABLE", 504: "EUNAVAILABLE"}.get(status, "EIO")
        return from_code(code, f"HTTP status {status}", path)
    error = from_code(body.error, body.message, path or body.path)
    if isinstance(error, ShortWrite):
        error.failed = tuple(body.failed)
    return error
