"""Paths, parameters and headers of the HTTP interface, each written once."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Mapping
from typing import Final

from dfslib.model import BlockId, InodeId, format_block
from dfslib.wire.paths import encode_name, encode_path

PROTOCOL_VERSION: Final = 1
"""Of the public HTTP API: raised when an older client could no longer work. Servers and mounts have a version of their
own (version.py)."""

SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
"""They change nothing, and may be repeated (RFC 9110, 9.2.1)."""

# Namenode
FS: Final = "/fs"
SESSION: Final = "/session"
BROWSE: Final = "/browse"
"""Directories as plain HTML."""
DOCS: Final = "/docs"
OPENAPI: Final = "/openapi.json"
EVENTS: Final = "/events"
"""Changes as they are made."""
BATCH: Final = "/batch"
"""Many files with one request, as one archive."""
TREE: Final = "/tree"
"""Listings and changes of many entries per request (trees.py)."""
RANGES: Final = "/ranges"
"""The parts of a file that are not holes."""
LOGIN: Final = "/login"
LOGOUT: Final = "/logout"
PAGE: Final = "/page"
"""The parts of the page at `/`."""
CLUSTER: Final = "/cluster"
CLUSTER_ACTIVITY: Final = "/cluster/activity"
CLUSTER_TRAFFIC: Final = "/cluster/traffic"
CLUSTER_DF: Final = "/cluster/df"
CLUSTER_BALANCE: Final = "/cluster/balance"
CLUSTER_FSCK: Final = "/cluster/fsck"
CLUSTER_MOUNTS: Final = "/cluster/mounts"
CLUSTER_ENROL: Final = "/cluster/enrol"
"""Where a datanode gets its key."""
CLUSTER_JOIN: Final = "/cluster/join"
CLUSTER_HEARTBEAT: Final = "/cluster/heartbeat"
CLUSTER_REPORT: Final = "/cluster/report"
CLUSTER_EXPORT: Final = "/cluster/export"
"""Where an exporter says that it is there."""
CLUSTER_EXPORT_LINE: Final = "/cluster/export/line"
"""Where one that nobody reaches calls back (exporters.py)."""
CLUSTER_EVICT: Final = "/cluster/evict"
CLUSTER_DRAIN: Final = "/cluster/drain"
CLUSTER_FORGET: Final = "/cluster/forget"
CLUSTER_NODES: Final = "/cluster/nodes"
"""Datanodes, those that wait to be let in, and those that are kept out."""
CLUSTER_APPROVE: Final = "/cluster/approve"
CLUSTER_REVOKE: Final = "/cluster/revoke"
CLUSTER_NAMENODES: Final = "/cluster/namenodes"
CLUSTER_NAMENODES_ADD: Final = "/cluster/namenodes/add"
CLUSTER_NAMENODES_REMOVE: Final = "/cluster/namenodes/remove"
CLUSTER_NAMENODES_TRANSFER: Final = "/cluster/namenodes/transfer"
CLUSTER_RESTORE: Final = "/cluster/restore"
CLUSTER_BACKUP: Final = "/cluster/backup"
CLUSTER_BACKUP_CHECK: Final = "/cluster/backup/check"
CLUSTER_OPEN: Final = "/cluster/open"
CLUSTER_RELEASE: Final = "/cluster/release"
CLUSTER_UPGRADE: Final = "/cluster/upgrade"
CLUSTER_LAYOUT: Final = "/cluster/layout"
CLUSTER_LAYOUTS: Final = "/cluster/layouts"
CLUSTER_LOCATE: Final = "/cluster/locate"
CLUSTER_COPIES: Final = "/cluster/copies"
"""Where each copy of a file's blocks is, for clients that check them."""
CLUSTER_ENTRIES: Final = "/cluster/entries"
TOKENS: Final = "/cluster/tokens"
GROUP_PRESENCE: Final = "/group/presence"
"""Namenodes that are going to be a group; from then on they say the rest below these."""
GROUP_INVITATION: Final = "/group/invitation"
GROUP_MESSAGES: Final = "/group/messages"
GROUP_SNAPSHOT: Final = "/group/snapshot"
GROUP_PARTING: Final = "/group/parting"
"""Where a member hears that the group has gone on without it."""
# Datanode
FILES: Final = "/files"
DOWNLOAD: Final = "download"
"""Parameter of FILES: a browser saves the file and does not show it."""
FOUND_AT: Final = "at"
"""Parameter of FILES: the path that led to the file. It is base64url without padding: percent-encoded, the longest one
would be more than clients take in a header."""
MTIME_NS: Final = "mtime_ns"
"""Parameter of FILES: the file's time when it was found. That may be set without a new version."""
BLOCKS: Final = "/blocks"
TREES: Final = "/trees"
"""Directories with all that is below them, as one archive."""
SYNC: Final = "/sync"
"""Make every block that was acknowledged durable."""
PROOFS: Final = "/proofs"
"""Whether blocks are there."""
METADATA: Final = "/metadata"
"""Copies of the namenode's metadata, as files with names."""
LOG: Final = "/log"
"""The namenode's latest commits, as it makes them (wire/log.py)."""
# Exporter
EXPORTS: Final = "/exports"
"""What a machine has on its own disk (exports.py). The namenode passes on there what clients cannot ask themselves."""
ASK: Final = "ask"
"""Parameter of EXPORTS: an operation, base64url of msgpack."""
ARCHIVE: Final = "archive"
"""Parameter of EXPORTS: a directory, whose path ends in a slash then, with all that is in it."""
REQUEST: Final = "request"
"""Parameter of EXPORTS: a change's name (exports.py)."""
CLIENT: Final = "client"
HOLDS: Final = "holds"
"""Parameters of EXPORTS: whose locks they are, and whether he has any (exports.py)."""
USER: Final = "user"
"""Parameter of EXPORTS: for whom modes hold; user and groups by number, with commas between them."""
# Both
HEALTHZ: Final = "/healthz"
ROOM: Final = "room"
"""Parameter of `/healthz` at a namenode that follows: asks for `HEADER_ROOM`."""
READY: Final = "ready"
"""Parameter of HEALTHZ: whether an orchestrator may send others here and go on with the next process."""
METRICS: Final = "/metrics"
BROWSER_ALIASES: Final = {path: f"{LOGIN}{path}" for path in (BATCH, METRICS)}
"""Second addresses on the namenode for routes that datanodes have too, and that therefore get no login cookie."""

HEADER_TYPE: Final = "X-DFS-Type"
HEADER_MODE: Final = "X-DFS-Mode"
HEADER_UID: Final = "X-DFS-Uid"
HEADER_GID: Final = "X-DFS-Gid"
HEADER_REPLICATION: Final = "X-DFS-Replication"
HEADER_INODE: Final = "X-DFS-Inode"
HEADER_NLINK: Final = "X-DFS-Nlink"
HEADER_SIZE: Final = "X-DFS-Size"
HEADER_ALLOCATED: Final = "X-DFS-Allocated"
HEADER_MTIME: Final = "X-DFS-Mtime-Ns"
HEADER_ATIME: Final = "X-DFS-Atime-Ns"
HEADER_CTIME: Final = "X-DFS-Ctime-Ns"
HEADER_VERSION: Final = "X-DFS-Version"
HEADER_TARGET: Final = "X-DFS-Target"
"""A symbolic link's target, percent-encoded."""
HEADER_RDEV: Final = "X-DFS-Rdev"
HEADER_CRC32C: Final = "X-DFS-CRC32C"
"""Of a whole block, 8 hexadecimal digits. In a PUT: refuse the block unless it matches."""
HEADER_ORIGIN: Final = "X-DFS-Origin"
"""For whom a block is written: base64url of msgpack, a list of model.Origin."""
HEADER_CACHED: Final = "X-DFS-Cached"
"""In the PUT of a block, `true`: readers will be sent here first, keep it in memory where that is possible."""
HEADER_GRANT: Final = "X-DFS-Grant"
"""In the PUT of a block: send it to these datanodes, base64url of msgpack, a session.Grant."""
HEADER_SYNC: Final = "X-DFS-Sync"
"""In the PUT of a block, `false`: answer once it is in memory; it goes to the disk soon, or at `POST /sync`."""
HEADER_POSITION: Final = "X-DFS-Position"
"""In the PUT of a copy of metadata: how far it leads (positions.py)."""
HEADER_BACKUP: Final = "X-DFS-Backup"
"""With a backup: what it is, the JSON of a messages.BackupBody."""
HEADER_DIGEST: Final = "Repr-Digest"
"""With a backup: `sha-256=:BASE64:` (RFC 9530)."""
HEADER_OWNERS_DROPPED: Final = "X-DFS-Owners-Dropped"
"""In the answer to a batch: how many entries did not get the requested owner or group."""
HEADER_REQUEST_ID: Final = "X-DFS-Request-Id"
"""A client's name for a request that changes something; with the same one again, it is done once."""
HEADER_SERVER: Final = "X-DFS-Server"
"""In every answer: what the server is, and its version (servers.py)."""
HEADER_PASS: Final = "X-DFS-Pass"
"""To a datanode: a pass (security/access_tokens.py) for what is asked; in URLs the parameter PASS."""
COUNTED_FOR: Final = "by"
"""In a download's URL: the id of the token for which the datanode counts the bytes. It grants nothing."""
KEY_CLIENT: Final = "key"
OTHER_CLIENTS: Final = "other"
"""In place of a token's id: the cluster's key, and all clients that have no counters of their own."""
PASS: Final = "pass"
HEADER_SIGNATURE: Final = "X-DFS-Signature"
"""Between a datanode and its namenode (security/signatures.py); `?` of one that does not know yet for whom to sign."""
HEADER_CHALLENGE: Final = "X-DFS-Challenge"
"""With a refusal: for whom to sign. The life of the process, and of a namenode the name of its root key."""
HEADER_ERROR: Final = "X-DFS-Error"
"""An error's code, where the answer may have no body (HEAD)."""
HEADER_MESSAGE: Final = "X-DFS-Message"
"""Beside it: the error's text, percent-encoded, or the beginning of a long one."""
HEADER_PUBLIC: Final = "X-DFS-Public"
"""On a request that a follower relays to the leader: it did not arrive on the follower's join port."""
HEADER_RELAYED: Final = "X-DFS-Relayed"
"""On what a namenode passes on to the one that leads: who asks, and by whose word."""
HEADER_ROOM: Final = "X-DFS-Room"
"""The disk of the namenode takes writes of at least so many bytes."""
HEADER_LEADER: Final = "X-DFS-Leader"
"""On what a namenode that does not lead has passed on: where the one is that does; empty where nobody leads."""

MAX_LINE_BYTES: Final = 64 << 10
"""Longest request line that servers parse: PATH_MAX percent-encoded, twice, with room to say why not."""
MAX_HEADER_BYTES: Final = 128 << 10
"""Longest header: an origin list of MAX_ORIGIN_BYTES in base64."""
MAX_ORIGIN_BYTES: Final = 48 << 10
ORIGIN_OVERHEAD: Final = 32
"""Bytes of an origin beside its path, msgpack's framing included."""


def fs(path: bytes, route: str = FS) -> str:
    """`/fs/PATH`, or the same below another route, for an absolute or relative path of the tree."""
    return f"{route}/{encode_path(path.lstrip(b'/'))}"


def tree(path: bytes, within: bytes = b"") -> str:
    """A directory on a datanode, as an archive that is named like it. `within`: as in security.access_tokens."""
    name = path.rpartition(b"/")[2] or b"files"
    bounds = f"&within={encode_path(within)}" if within else ""
    return f"{TREES}/{encode_name(name)}.tar?path={encode_path(path)}{bounds}"


def batch(within: bytes = b"") -> str:
    """At a datanode."""
    return f"{BATCH}?within={encode_path(within)}" if within else BATCH


def file(ino: InodeId, version: int, name: bytes, path: bytes = b"", mtime_ns: int | None = None) -> str:
    """A whole file on a datanode. The name is there for people and programs that save by it; `path`: as FOUND_AT."""
    query = [f"{FOUND_AT}={urlsafe_b64encode(path).decode().rstrip('=')}"] if path else []
    query += [] if mtime_ns is None else [f"{MTIME_NS}={mtime_ns}"]
    return f"{FILES}/{ino}/{version}/{encode_name(name)}{'?' if query else ''}{'&'.join(query)}"


def export(ino: InodeId, user: bytes = b"", asked: bytes = b"", request: str = "") -> str:
    """At the exporter. `asked`: an operation of exports.py; without one it answers as a WebSocket. `request`: its
    name."""
    query = [f"{USER}={user.decode('ascii')}"] if user else []
    query += [f"{ASK}={urlsafe_b64encode(asked).decode()}"] if asked else []
    query += [f"{REQUEST}={encode_name(request.encode())}"] if request else []
    return f"{EXPORTS}/{ino}{'?' if query else ''}{'&'.join(query)}"


def exported(ino: InodeId, path: bytes, user: bytes = b"") -> str:
    """A file of an export. Its name is at the end, for people and programs that save by it."""
    return f"{EXPORTS}/{ino}/{encode_path(path)}" + (f"?{USER}={user.decode('ascii')}" if user else "")


def signed_headers(headers: Mapping[str, str]) -> str:
    """What a signature of a request to a datanode covers of these: the body, too, where its checksum is there."""
    return " ".join(headers.get(name, "") for name in (HEADER_CRC32C, HEADER_POSITION))


def with_pass(address: str, shown: str) -> str:
    """Who is sent there shows this pass; "": none."""
    return f"{address}{'&' if '?' in address else '?'}{PASS}={shown}" if shown else address


def block(block_id: BlockId) -> str:
    return f"{BLOCKS}/{format_block(block_id)}"


def part(block_id: BlockId, start: int, end: int) -> str:
    """Bytes [start, end) of a block, as if they were all there is."""
    return f"{block(block_id)}/{start}-{end}"


def entries(path: bytes, within: bytes) -> str:
    """What a directory has, for datanodes. `within`: as in security.access_tokens."""
    return f"{CLUSTER_ENTRIES}?path={encode_path(path)}" + (f"&within={encode_path(within)}" if within else "")


def layouts(within: bytes) -> str:
    """Where the bytes of some files are; `within` as above."""
    return f"{CLUSTER_LAYOUTS}?within={encode_path(within)}" if within else CLUSTER_LAYOUTS


def layout(ino: InodeId, version: int = 0, path: bytes = b"") -> str:
    """With a `path`: of the file that was found there in this version."""
    return f"{CLUSTER_LAYOUT}/{ino}" + (f"?version={version}&path={encode_path(path)}" if path else "")


def copies(ino: InodeId) -> str:
    return f"{CLUSTER_COPIES}/{ino}"


def locate(block_id: BlockId) -> str:
    return f"{CLUSTER_LOCATE}/{format_block(block_id)}"
