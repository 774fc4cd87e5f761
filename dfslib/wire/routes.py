"""The paths, parameters and headers of the HTTP interfaces, and functions that build URLs from them."""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from typing import Final

from dfslib.model import BlockId, InodeId, format_block
from dfslib.wire.paths import encode_name, encode_path

PROTOCOL_VERSION: Final = 1
"""The version of the public HTTP API, raised only if older clients would break. The protocol of servers and mounts has
its own version (version.py).
"""

SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
"""Methods that change nothing and may be repeated (RFC 9110, 9.2.1)."""

# Namenode
FS: Final = "/fs"
SESSION: Final = "/session"
BROWSE: Final = "/browse"
"""Directory listings as plain HTML."""
DOCS: Final = "/docs"
OPENAPI: Final = "/openapi.json"
EVENTS: Final = "/events"
"""The stream of change events."""
BATCH: Final = "/batch"
"""Downloads many files as one archive."""
TREE: Final = "/tree"
"""Listings and changes of many entries per request (trees.py)."""
RANGES: Final = "/ranges"
"""The parts of a file that are not holes."""
SNAPSHOTS: Final = "/snapshots"
"""Creates, lists and deletes snapshots (snapshots.py)."""
SCHEDULES: Final = "/schedules"
"""Snapshot schedules, and the switch of automatic snapshots (schedules.py)."""
HISTORY: Final = "/history"
"""Old versions, deleted files, differences and restores."""
ERASURE: Final = "/erasure"
"""Enables and disables erasure coding, and reports its state (erasure.py)."""
PROJECTS: Final = "/projects"
"""Creates, lists and removes projects (projects.py)."""
QUOTAS: Final = "/quotas"
VOLUMES: Final = "/volumes"
"""Defines, lists and changes volumes (volumes.py)."""
SHARED: Final = "/s"
"""What share links give. The link's secret follows as the next name."""
LOGIN: Final = "/login"
LOGIN_PASSWORD: Final = "/login/password"
LOGIN_NEW_PASSWORD: Final = "/login/new-password"
LOGIN_LINK: Final = "/login/link"
LOGIN_OIDC_START: Final = "/login/oidc/start"
LOGIN_OIDC: Final = "/login/oidc"
LOGIN_APPROVE: Final = "/login/approve"
LOGOUT: Final = "/logout"
PAGE: Final = "/page"
"""The assets of the web page at `/`."""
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
CLUSTER_HOST: Final = "/cluster/host"
CLUSTER_GATEWAY: Final = "/cluster/gateway"
CLUSTER_AGENT: Final = "/cluster/agent"
CLUSTER_EXPORT: Final = "/cluster/export"
"""Receives the heartbeats of exporters."""
CLUSTER_EXPORT_READER: Final = "/cluster/export/reader"
"""Exporters check here that the token named in a signed URL is still valid."""
CLUSTER_EXPORT_LINE: Final = "/cluster/export/line"
"""Accepts the connections of a relayed exporter (exporters.py)."""
CLUSTER_EVICT: Final = "/cluster/evict"
CLUSTER_DRAIN: Final = "/cluster/drain"
CLUSTER_FORGET: Final = "/cluster/forget"
CLUSTER_NODES: Final = "/cluster/nodes"
"""Lists datanodes, including those awaiting approval and revoked ones."""
CLUSTER_APPROVE: Final = "/cluster/approve"
CLUSTER_REVOKE: Final = "/cluster/revoke"
CLUSTER_NAMENODES: Final = "/cluster/namenodes"
CLUSTER_NAMENODES_ADD: Final = "/cluster/namenodes/add"
CLUSTER_NAMENODES_REMOVE: Final = "/cluster/namenodes/remove"
CLUSTER_NAMENODES_TRANSFER: Final = "/cluster/namenodes/transfer"
CLUSTER_RESTORE: Final = "/cluster/restore"
CLUSTER_BACKUP: Final = "/cluster/backup"
CLUSTER_BACKUP_CHECK: Final = "/cluster/backup/check"
CLUSTER_CONFIG: Final = "/cluster/config"
CLUSTER_OPEN: Final = "/cluster/open"
CLUSTER_RELEASE: Final = "/cluster/release"
CLUSTER_UPGRADE: Final = "/cluster/upgrade"
CLUSTER_LAYOUT: Final = "/cluster/layout"
CLUSTER_LAYOUTS: Final = "/cluster/layouts"
CLUSTER_LOCATE: Final = "/cluster/locate"
CLUSTER_COPIES: Final = "/cluster/copies"
"""Locates every replica of a file's blocks, for clients that verify them."""
CLUSTER_ENTRIES: Final = "/cluster/entries"
TOKENS: Final = "/cluster/tokens"
USERS: Final = "/cluster/users"
USERS_IMPORT: Final = "/cluster/users/import"
GROUPS: Final = "/cluster/groups"
IDS: Final = "/cluster/ids"
OFFSITE: Final = "/cluster/offsite"
OFFSITE_RUN: Final = "/cluster/offsite/run"
OFFSITE_REBUILD: Final = "/cluster/offsite/rebuild"
SHARES: Final = "/cluster/shares"
S3_KEYS: Final = "/cluster/s3/keys"
S3_BUCKETS: Final = "/cluster/s3/buckets"
S3_BUCKET: Final = S3_BUCKETS + "/{bucket}"
GROUP_PRESENCE: Final = "/group/presence"
"""Namenodes use this and the next route to form a group, and the other `/group` routes afterwards."""
GROUP_INVITATION: Final = "/group/invitation"
GROUP_MESSAGES: Final = "/group/messages"
GROUP_SNAPSHOT: Final = "/group/snapshot"
GROUP_PARTING: Final = "/group/parting"
"""Notifies a member that the group has moved on without it."""
# Datanode
FILES: Final = "/files"
DOWNLOAD: Final = "download"
"""Parameter of FILES: make browsers save the file instead of displaying it."""
FOUND_AT: Final = "at"
"""Parameter of FILES: the reader's alias and the path that led it to the file, in base64url without padding.
Percent-encoded, the longest path would exceed the header limits of clients. The access token covers it.
"""
_FOUND_AT: Final = re.compile(rf"(?:^|&){FOUND_AT}=([^&]*)")
MTIME_NS: Final = "mtime_ns"
"""Parameter of FILES: the file's mtime when its path was resolved. The mtime can change without a new version."""
LAYOUT: Final = "layout"
"""Parameter of FILES: the layout of a small file (inline_layouts.py). The access token covers it."""
BLOCKS: Final = "/blocks"
TREES: Final = "/trees"
"""Downloads a directory recursively as one archive."""
SYNC: Final = "/sync"
"""Makes every acknowledged block durable."""
STRIPES: Final = "/stripes"
"""Erasure-codes a block (stripes.py)."""
PROOFS: Final = "/proofs"
"""Proves that blocks are stored (proofs.py)."""
METADATA: Final = "/metadata"
"""The files of the metadata archive."""
LOG: Final = "/log"
"""The standby log of the namenode's latest commits (wire/log.py)."""
# Exporter
EXPORTS: Final = "/exports"
"""The files of an exporter (exports.py). The namenode relays this route if clients cannot reach the exporter."""
ASK: Final = "ask"
"""Parameter of EXPORTS: an operation, as base64url of msgpack."""
ARCHIVE: Final = "archive"
"""Parameter of EXPORTS: download a directory, whose path must end in a slash, as an archive."""
REQUEST: Final = "request"
"""Parameter of EXPORTS: the request id of a change (exports.py)."""
CLIENT: Final = "client"
HOLDS: Final = "holds"
"""Parameters of EXPORTS: the client's identity for locks, and whether it holds any (exports.py)."""
USER: Final = "user"
"""Parameter of EXPORTS: the uid and group ids for permission checks, separated by commas."""
# Both
HEALTHZ: Final = "/healthz"
ROOM: Final = "room"
"""Parameter of HEALTHZ on a follower namenode: requests `HEADER_ROOM`."""
READY: Final = "ready"
"""Parameter of HEALTHZ: check readiness, meaning that an orchestrator may route traffic here and continue a rollout."""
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
HEADER_BTIME: Final = "X-DFS-Btime-Ns"
HEADER_VERSION: Final = "X-DFS-Version"
HEADER_TARGET: Final = "X-DFS-Target"
"""A symbolic link's target, percent-encoded."""
HEADER_RDEV: Final = "X-DFS-Rdev"
HEADER_CRC32C: Final = "X-DFS-CRC32C"
"""A whole block's checksum, as 8 hexadecimal digits. A PUT is refused unless it matches."""
HEADER_ORIGIN: Final = "X-DFS-Origin"
"""The files that a block is written for: a list of `model.Origin`, as base64url of msgpack."""
HEADER_CACHED: Final = "X-DFS-Cached"
"""`true` in the PUT of a block: readers will come here first, so keep it in the page cache if possible."""
HEADER_GRANT: Final = "X-DFS-Grant"
"""In the PUT of a block: the datanodes to store it on, as base64url of a msgpack `session.BlockGrant`."""
HEADER_SYNC: Final = "X-DFS-Sync"
"""`false` in the PUT of a block: respond once it is in memory. It reaches the disk soon, or at `POST /sync`."""
HEADER_POSITION: Final = "X-DFS-Position"
"""In the PUT of a metadata archive file: the position of its last commit (positions.py)."""
HEADER_BACKUP: Final = "X-DFS-Backup"
"""Sent with a backup: its description, a `messages.BackupBody` as JSON."""
HEADER_DIGEST: Final = "Repr-Digest"
"""Sent with a backup: `sha-256=:BASE64:` (RFC 9530)."""
HEADER_OWNERS_DROPPED: Final = "X-DFS-Owners-Dropped"
"""In the answer to a batch: how many entries did not get the requested owner or group."""
HEADER_REQUEST_ID: Final = "X-DFS-Request-Id"
"""The client's id for a request that changes something. A retry with the same id is applied only once."""
HEADER_SERVER: Final = "X-DFS-Server"
"""In every response: the server's role and version (servers.py)."""
HEADER_PASS: Final = "X-DFS-Pass"
"""The access token that authorizes a request to a datanode (security/access_tokens.py). URLs carry it in PASS."""
COUNTED_FOR: Final = "by"
"""In a download's URL: the id of the token for which the datanode counts the bytes. It grants nothing."""
KEY_CLIENT: Final = "key"
OTHER_CLIENTS: Final = "other"
"""In place of a token's id: the cluster's key, and all clients that have no counters of their own."""
PASS: Final = "pass"
HEADER_SIGNATURE: Final = "X-DFS-Signature"
"""Signs a request between a datanode and its namenode (security/signatures.py); `?` requests a challenge first."""
HEADER_CHALLENGE: Final = "X-DFS-Challenge"
"""Sent with a refusal: what a signature must cover. That is the process's id and, for a namenode, its root key's name.
"""
HEADER_ERROR: Final = "X-DFS-Error"
"""An error's code, for responses that may have no body (HEAD)."""
HEADER_MESSAGE: Final = "X-DFS-Message"
"""An error's message, percent-encoded and truncated if long."""
HEADER_PUBLIC: Final = "X-DFS-Public"
"""On a request that a follower relays to the leader: it did not arrive on the follower's join port."""
HEADER_RELAYED: Final = "X-DFS-Relayed"
"""On a request that a follower relays to the leader: the original caller, and the follower that vouches for it."""
HEADER_ROOM: Final = "X-DFS-Room"
"""In a follower's health response: its disk accepts writes of at least this many bytes."""
HEADER_HISTORY_SPACE: Final = "X-DFS-History-Space"
"""In a follower's health response: 14 unless its disk is low, and down to 0 if it has no space for snapshots."""
HEADER_LEADER: Final = "X-DFS-Leader"
"""On a response relayed by a follower: the leader's URL, or empty if there is no leader."""

MAX_LINE_BYTES: Final = 64 << 10
"""The longest request line that servers parse: two percent-encoded PATH_MAX paths, plus slack for a clear error."""
MAX_HEADER_BYTES: Final = 128 << 10
"""The longest header, which must fit an origin list of MAX_ORIGIN_BYTES in base64."""
MAX_ORIGIN_BYTES: Final = 48 << 10
ORIGIN_OVERHEAD: Final = 32
"""The encoded size of an origin without its path, including msgpack's framing."""


def fs(path: bytes, route: str = FS) -> str:
    """Return the URL path `/fs/PATH`, or the same under another `route`, for a path in the tree."""
    return f"{route}/{encode_path(path.lstrip(b'/'))}"


def tree(path: bytes, within: bytes = b"", name: bytes = b"") -> str:
    """Return a datanode's URL path for downloading a directory as a tar archive.

    `within` is the reader's alias. `name` is the archive's, by default the directory's.
    """
    name = name or path.rpartition(b"/")[2] or b"files"
    bounds = f"&within={encode_path(within)}" if within else ""
    return f"{TREES}/{encode_name(name)}.tar?path={encode_path(path)}{bounds}"


def batch(within: bytes = b"") -> str:
    """Return a datanode's URL path for downloading several files as one archive.

    `within` is the reader's alias.
    """
    return f"{BATCH}?within={encode_path(within)}" if within else BATCH


def file(
    ino: InodeId, version: int, name: bytes, path: bytes = b"", mtime_ns: int | None = None, layout: str = ""
) -> str:
    """Return a datanode's URL path for downloading a whole file.

    `name` is the file name under which clients save it. `path` is the reader's alias and where it found the file, for
    checking its access if the file has changed since. `layout` is an encoded inline layout.
    """
    query = [f"{FOUND_AT}={encode_found_at(path)}"] if path else []
    query += [] if mtime_ns is None else [f"{MTIME_NS}={mtime_ns}"]
    query += [f"{LAYOUT}={layout}"] if layout else []
    return f"{FILES}/{ino}/{version}/{encode_name(name)}{'?' if query else ''}{'&'.join(query)}"


def encode_found_at(path: bytes) -> str:
    return urlsafe_b64encode(path).decode().rstrip("=")


def found_at_in(query: str) -> str:
    """Return the encoded path in the raw query of a `file` URL, or ""."""
    found = _FOUND_AT.search(query)
    return found[1] if found else ""


def with_reader(user: bytes, alias: bytes) -> bytes:
    """Return the `user` of an export's URL that is given to a client. The exporter checks the client's `alias`."""
    return user + b"@" + alias if alias else user


def with_generation(alias: bytes, generation: int) -> bytes:
    """Return the alias of a reader that has mounted a volume, which also ends when that generation is revoked."""
    return b"%b@%d" % (alias, generation) if generation else alias


def split_generation(alias: bytes) -> tuple[bytes, int]:
    """Undo `with_generation`."""
    alias, _, generation = alias.partition(b"@")
    return alias, int(generation[:20]) if generation.isdigit() else 0


def split_user(user: bytes) -> tuple[bytes, bytes]:
    """Undo `with_reader`."""
    numbers, _, alias = user.partition(b"@")
    return numbers, alias


def export(ino: InodeId, user: bytes = b"", asked: bytes = b"", request: str = "") -> str:
    """Return an exporter's URL path for the encoded operation `asked`, or for a WebSocket if that is empty.

    `request` is the id of a change.
    """
    query = [f"{USER}={user.decode('ascii')}"] if user else []
    query += [f"{ASK}={urlsafe_b64encode(asked).decode()}"] if asked else []
    query += [f"{REQUEST}={encode_name(request.encode())}"] if request else []
    return f"{EXPORTS}/{ino}{'?' if query else ''}{'&'.join(query)}"


def exported(ino: InodeId, path: bytes, user: bytes = b"") -> str:
    """Return an exporter's URL path for a file. It ends in the file's name, under which clients save it."""
    return f"{EXPORTS}/{ino}/{encode_path(path)}" + (f"?{USER}={user.decode('ascii')}" if user else "")


def signed_headers(headers: Mapping[str, str]) -> str:
    """Return the header values that the signature of a request to a datanode covers, as one string.

    They include the body's checksum, so the signature covers the body too.
    """
    return " ".join(headers.get(name, "") for name in (HEADER_CRC32C, HEADER_POSITION))


def with_pass(address: str, shown: str) -> str:
    """Return the URL with the access token `shown` added, unless that is ""."""
    return f"{address}{'&' if '?' in address else '?'}{PASS}={shown}" if shown else address


def block(block_id: BlockId) -> str:
    return f"{BLOCKS}/{format_block(block_id)}"


def part(block_id: BlockId, start: int, end: int) -> str:
    """Return the URL path that serves bytes [start, end) of a block as a resource of their own."""
    return f"{block(block_id)}/{start}-{end}"


def entries(path: bytes, within: bytes) -> str:
    """Return the namenode's URL path at which datanodes list a directory.

    `within` is the reader's alias.
    """
    return f"{CLUSTER_ENTRIES}?path={encode_path(path)}" + (f"&within={encode_path(within)}" if within else "")


def layouts(within: bytes) -> str:
    """Return the namenode's URL path at which datanodes fetch the layouts of several files.

    `within` is the reader's alias.
    """
    return f"{CLUSTER_LAYOUTS}?within={encode_path(within)}" if within else CLUSTER_LAYOUTS


def layout(ino: InodeId, version: int | None = None, path: bytes = b"", span: range | None = None) -> str:
    """Return the namenode's URL path for a file's layout (its map from byte ranges to blocks).

    `path` is the reader's alias and where it found the file. If that is given, the namenode checks the reader's access
    to any other version than `version`. With `span`, a long layout is limited to that byte range.
    """
    query = [f"path={encode_path(path)}"] if path else []
    query += [f"version={version}"] if path and version is not None else []
    query += [] if span is None else [f"start={span.start}&end={span.stop}"]
    return f"{CLUSTER_LAYOUT}/{ino}" + ("?" if query else "") + "&".join(query)


def copies(ino: InodeId) -> str:
    return f"{CLUSTER_COPIES}/{ino}"


def locate(block_id: BlockId) -> str:
    return f"{CLUSTER_LOCATE}/{format_block(block_id)}"
