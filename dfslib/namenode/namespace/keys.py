"""The schema: every key of the metadata store, what lies under it, and what always holds.

Integers are big-endian, so that scans run in their order. Values are msgpack (records.py).

| key                     | value       | what always holds |
|---|---|---|
| `#checksums`            | (empty)     | the engine keeps one with each value |
| `i` ino                 | Attr        | nlink = dentries that name it; for a directory 2 + its subdirectories |
| `d` parent name         | Dentry      | the inode is there and has this type |
| `e` ino chunk           | extents     | sorted, not overlapping, inside the chunk, never an empty list |
| `b` block               | BlockRecord | live = bytes of all extents that point at it |
| `w` block               | bytes       | there if and only if the block is deferred: on no datanode yet |
| `r` block ino chunk     | (empty)     | there if and only if that chunk's extents use the block |
| `h` node block          | (empty)     | there if and only if the block's record names the datanode (holders.py) |
| `u` copies block        | commit      | the block is in use, has so many holders, and repair is to look at it |
| `p` block               | (empty)     | in place of its `u`: the block has enough replicas, in too few domains |
| `x` ino name            | bytes       | an extended attribute |
| `n` node                | NodeRecord  | a datanode that joined once |
| `a` node                | AdmittedRecord | its process |
| `v` node                | StandingRecord | an operator has let it in, or revoked it (standing.py) |
| `sg` block              | 0           | the block has no live bytes: garbage, deleted after a delay |
| `sc` block              | 0           | 0 < live < half of its size: to be rewritten |
| `st` ino                | 0           | a directory cut off from the tree, with all below it: to be reaped |
| `so` ino                | 0, 1        | a regular file without a name, nlink 0: kept while open; 1: freed in part |
| `su` ino                | digest      | that orphan is an unfinished upload, and is kept (uploads.py) |
| `sr` ino                | chunk       | the file asks for other copies: its blocks get a `u` from that chunk on |
| `si` ino                | 0           | there if and only if the file is immutable |
| `q` id                  | Done        | what a request with this id came to |
| `sq` stamp id           | 0           | when that was (runtime.stamps): there for each `q` |
| `ss` id                 | name        | a mount's session that has not ended |
| `sl` ino                | session id  | that session holds the directory's exclusive lease, or has just returned it |
| `o` ino                 | ExportRecord | a directory without entries, whose files another machine has (exports.py) |
| `t` id                  | TokenRecord | a client's token |
| `t`                     | (empty), `admin` | there once a token was made: clients have to show one |
| `sk` name               |             | `cluster`: ClusterRecord; `totals`: Totals; `inode`: last number used |
| `sk` name               |             | `restored`: RestoredRecord; `restoring`: RestoringRecord, not whole |
| `sk` name               |             | `index`: IndexRecord, how far `h`, `p` and `u` are to be relied on |
| `sk` name               |             | `reading`: GenerationRecord, of the key that datanodes share |
| `sk` name               |             | `lineage`, `runs`: the engine's own (metadata/lineage.py) |

The cluster record names the format of all this. A change that an older release would misread needs a new format
(migrations/).

A directory's chunk keys and a file's dentry keys do not exist. Inode 1 is the root, its own parent.
"""

from __future__ import annotations

import struct
from functools import lru_cache
from hashlib import blake2b
from typing import Final

from dfslib.model import BLOCK_SIZE, BlockId, InodeId, NodeId
from dfslib.namenode.metadata.engine import FORMAT

_ID = struct.Struct(">cQ")
_ID2 = struct.Struct(">cQQ")
_ID3 = struct.Struct(">cQQQ")
_STATE = struct.Struct(">2sQ")
_COPIES = struct.Struct(">cBQ")
_COPIES_MAX: Final = 255
_NUMBER = struct.Struct(">Q")
MAX_ID: Final = (1 << 64) - 1
OWNER_END: Final = _ID.size
"""Length of the part of an `e`, `x` or `r` key that `owner` reads."""

CLUSTER: Final = FORMAT
TOTALS: Final = b"sktotals"
LAST_INODE: Final = b"skinode"
INDEX: Final = b"skindex"
RESTORED: Final = b"skrestored"
RESTORING: Final = b"skrestoring"
GENERATION: Final = b"skreading"

INODES: Final = b"i"
DENTRIES: Final = b"d"
CHUNKS: Final = b"e"
BLOCKS: Final = b"b"
DEFERRED: Final = b"w"
REFERENCES: Final = b"r"
HOLDINGS: Final = b"h"
MISPLACED: Final = b"p"
UNSETTLED: Final = b"u"
XATTRS: Final = b"x"
NODES: Final = b"n"
ADMITTED: Final = b"a"
STANDINGS: Final = b"v"
GARBAGE: Final = b"sg"
SPARSE: Final = b"sc"
DETACHED: Final = b"st"
ORPHANS: Final = b"so"
UPLOADS: Final = b"su"
RECOPIED: Final = b"sr"
IMMUTABLES: Final = b"si"
REQUESTS: Final = b"q"
REQUEST_TIMES: Final = b"sq"
SESSIONS: Final = b"ss"
LEASES: Final = b"sl"
TOKENS: Final = b"t"
EXPORTS: Final = b"o"


def inode(ino: InodeId) -> bytes:
    return _ID.pack(b"i", ino)


def inode_of(inode_key: bytes) -> InodeId:
    return InodeId(_ID.unpack(inode_key)[1])


def dentry(parent: InodeId, name: bytes) -> bytes:
    return _ID.pack(b"d", parent) + name


def dentries(parent: InodeId) -> bytes:
    return _ID.pack(b"d", parent)


def name_of(dentry_key: bytes) -> bytes:
    return dentry_key[9:]


def parent_of(dentry_key: bytes) -> InodeId:
    return InodeId(_ID.unpack_from(dentry_key)[1])


def chunk_of(offset: int) -> int:
    return offset // BLOCK_SIZE


def chunk(ino: InodeId, index: int) -> bytes:
    return _ID2.pack(b"e", ino, index)


def chunks(ino: InodeId) -> bytes:
    return _ID.pack(b"e", ino)


def chunk_index(chunk_key: bytes) -> int:
    return int(_ID2.unpack(chunk_key)[2])


def block(block_id: BlockId) -> bytes:
    return _ID.pack(b"b", block_id)


def block_of(block_key: bytes) -> BlockId:
    """Of a `b` or a `w` key."""
    return BlockId(_ID.unpack(block_key)[1])


def deferred(block_id: BlockId) -> bytes:
    return _ID.pack(b"w", block_id)


def reference(block_id: BlockId, ino: InodeId, index: int) -> bytes:
    return _ID3.pack(b"r", block_id, ino, index)


def references(block_id: BlockId) -> bytes:
    return _ID.pack(b"r", block_id)


def reference_target(reference_key: bytes) -> tuple[InodeId, int]:
    """The inode and the chunk that use the block."""
    _, _, ino, index = _ID3.unpack(reference_key)
    return InodeId(ino), index


@lru_cache(maxsize=4096)
def node_number(node_id: NodeId) -> int:
    """What stands for a datanode in `h`, where its id of 32 letters would take more than all the rest of the index."""
    return int.from_bytes(blake2b(node_id.encode(), digest_size=_NUMBER.size).digest(), "big")


def holding(node_number: int, block_id: BlockId) -> bytes:
    return _ID2.pack(HOLDINGS, node_number, block_id)


def holdings(node_number: int) -> bytes:
    return _ID.pack(HOLDINGS, node_number)


def unsettled(copies: int, block_id: BlockId) -> bytes:
    return _COPIES.pack(UNSETTLED, min(copies, _COPIES_MAX), block_id)


def misplaced(block_id: BlockId) -> bytes:
    return _ID.pack(MISPLACED, block_id)


def last_number(key: bytes) -> BlockId:
    """The block of a `b`, `h`, `p` or `u` key."""
    return BlockId(_NUMBER.unpack_from(key, len(key) - _NUMBER.size)[0])


def xattr(ino: InodeId, name: bytes) -> bytes:
    return _ID.pack(b"x", ino) + name


def xattrs(ino: InodeId) -> bytes:
    return _ID.pack(b"x", ino)


def node(node_id: NodeId) -> bytes:
    return b"n" + node_id.encode()


def admitted(node_id: NodeId) -> bytes:
    return ADMITTED + node_id.encode()


def standing(node_id: NodeId) -> bytes:
    return STANDINGS + node_id.encode()


def session(session_id: str) -> bytes:
    return SESSIONS + session_id.encode()


def session_of(session_key: bytes) -> str:
    return session_key[len(SESSIONS) :].decode()


def lease(directory: InodeId) -> bytes:
    return _STATE.pack(LEASES, directory)


def token(token_id: str) -> bytes:
    return TOKENS + token_id.encode()


def export(ino: InodeId) -> bytes:
    return _ID.pack(EXPORTS, ino)


def export_of(export_key: bytes) -> InodeId:
    return InodeId(_ID.unpack(export_key)[1])


def owner(key: bytes) -> int:
    """The inode of a `e` or `x` key, the block of a `r` key, the datanode's number of a `h` key."""
    return int(_ID.unpack_from(key)[1])


def garbage(block_id: BlockId) -> bytes:
    return _STATE.pack(GARBAGE, block_id)


def sparse(block_id: BlockId) -> bytes:
    return _STATE.pack(SPARSE, block_id)


def detached(ino: InodeId) -> bytes:
    return _STATE.pack(DETACHED, ino)


def orphan(ino: InodeId) -> bytes:
    return _STATE.pack(ORPHANS, ino)


def upload(ino: InodeId) -> bytes:
    return _STATE.pack(UPLOADS, ino)


def recopied(ino: InodeId) -> bytes:
    return _STATE.pack(RECOPIED, ino)


def immutable(ino: InodeId) -> bytes:
    return _STATE.pack(IMMUTABLES, ino)


def state_id(state_key: bytes) -> int:
    """The block or inode of a `sg`, `sc`, `st`, `so`, `su`, `sr`, `si` or `sl` key."""
    return int(_STATE.unpack(state_key)[1])


def request(request_id: bytes) -> bytes:
    return b"q" + request_id


def request_time(time_ns: int, request_id: bytes) -> bytes:
    return _STATE.pack(REQUEST_TIMES, time_ns) + request_id


def request_stamp(request_time_key: bytes) -> int:
    return int(_STATE.unpack_from(request_time_key)[1])


def request_of(request_time_key: bytes) -> bytes:
    return request_time_key[_STATE.size :]
