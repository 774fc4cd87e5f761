"""The record types of the metadata store, and functions that read and write them. keys.py defines the keys."""

from __future__ import annotations

import functools
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeVar

import msgspec
from crc32c import crc32c

from dfslib.errors import Exported, NoSpace, NotADirectory, NotFound
from dfslib.model import (
    BLOCK_SIZE,
    FILE_SIZE_MAX,
    FIRST_SNAPSHOT_INODE,
    INODES_END,
    ROOT,
    Attr,
    BlockId,
    Entry,
    Extent,
    FileType,
    InodeId,
    NodeId,
    is_in_snapshot,
)
from dfslib.tree import keys
from dfslib.tree.transactions.engine import CHECKSUMS, DamagedMetadata, ReadTxn, Txn, prefix_end
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION

N = TypeVar("N", InodeId, BlockId)

_SKIPPED_MAX: Final = 4
"""The most unwanted keys that a scan skips before it seeks instead. A seek costs as much as a few keys."""


class Dentry(msgspec.Struct, frozen=True, array_like=True):
    ino: InodeId
    type: FileType


class BlockRecord(msgspec.Struct, frozen=True, array_like=True):
    """A block's size, checksum, live bytes and holders. Change it only through holders.py.

    `nodes` lists the datanodes known to hold it durably. If `deferred`, its data is in the metadata store instead
    (deferred.py). `stripe` is the id of the stripe that it is a shard of, or 0 (stripes.py).
    """

    size: int
    crc32c: int
    live: int
    nodes: tuple[NodeId, ...]
    deferred: bool = False
    stripe: int = 0

    @property
    def wants_copies(self) -> bool:
        """Whether the block needs replicas on datanodes: it is a shard, or in use and not deferred."""
        return (self.live > 0 and not self.deferred) or self.stripe != 0

    @property
    def is_sparse(self) -> bool:
        """Whether the block is in use but less than half live, and so worth compacting.

        A deferred block will be rewritten anyway, and emptying a shard frees nothing.
        """
        return not (self.deferred or self.stripe) and 0 < self.live * 2 < self.size


class ClusterRecord(msgspec.Struct, frozen=True, array_like=True):
    """The cluster's identity. `format` is the version of the stored data (migrations/); `epoch` counts restores.

    Every release must be able to read this record, so the store appends no checksum to it. Instead a fifth field holds
    the CRC32C of these four; records of the first formats lack it.
    """

    cluster_id: str
    created_ns: int
    format: int = FIRST_FORMAT
    epoch: int = 0


class IndexRecord(msgspec.Struct, frozen=True, array_like=True):
    """The state of the repair indexes `h`, `p` and `u`.

    `run` is the id of the timeline that last maintained them. If another timeline has committed since, it belonged to a
    release without these indexes. `is_kept` means that the `h` index is complete and exact.

    All blocks up to the key `after` (all blocks, if None) have been checked against the default `replication` and
    against `nodes`, the datanodes that are neither drained nor forgotten. Those with the wrong number of replicas are
    in `u`.
    """

    run: bytes
    is_kept: bool
    replication: int
    nodes: tuple[NodeId, ...]
    after: bytes | None = b""
    domains: tuple[tuple[NodeId, ...], ...] = ()
    """`nodes` grouped by failure domain. Blocks in too few of these groups are in `u` or `p`."""


class RestoredRecord(msgspec.Struct, frozen=True, array_like=True):
    """The last metadata restore, which lacks the changes made after `until_ns`.

    For `held_s` more seconds of namenode uptime, nothing is deleted from the datanodes; 0 means that the hold is over.
    """

    until_ns: int
    held_s: float


class RestoringRecord(msgspec.Struct, frozen=True, array_like=True):
    """Marks the store as incomplete: it must be restored from the metadata archive of this cluster.

    If `set_aside`, its present content is outdated and must be quarantined in a file before the store is cleared.
    """

    cluster_id: str
    set_aside: bool = False


class NodeRecord(msgspec.Struct, frozen=True, array_like=True):
    """The persistent state of a datanode, used while it is disconnected.

    `dead` is set if it was declared dead while the namenode was in contact with most other datanodes. Its replicas then
    do not count until it joins again.
    """

    node_id: NodeId
    url: str
    public_url: str
    capacity: int
    used: int
    blocks: int
    last_seen_ns: int
    drained: bool = False
    dead: bool = False
    domain: str = ""


class AdmittedRecord(msgspec.Struct, frozen=True, array_like=True):
    """The most recently admitted process of a datanode: its incarnation and the start count of its volume.

    `refused` lists incarnations that had the same id but did not descend from the process admitted at the time. `root`
    names the root key from which the datanode's key is derived, and is empty if it has presented none. `keyed_ns` is
    when it first presented that key.
    """

    node_id: NodeId
    incarnation: str = ""
    starts: int = 0
    refused: list[str] = []
    root: str = ""
    keyed_ns: int = 0


class Totals(msgspec.Struct, frozen=True, array_like=True):
    """Sums over all inodes. `files` counts everything but directories, and `bytes` excludes holes."""

    files: int = 0
    directories: int = 1
    bytes: int = 0


encode = msgspec.msgpack.Encoder().encode
decode_attr = msgspec.msgpack.Decoder(Attr).decode
decode_dentry = msgspec.msgpack.Decoder(Dentry).decode
decode_page = msgspec.msgpack.Decoder(list[Extent]).decode
decode_block = msgspec.msgpack.Decoder(BlockRecord).decode
_decode_offsets = msgspec.msgpack.Decoder(list[int]).decode
_decode_totals = msgspec.msgpack.Decoder(Totals).decode
_decode_node = msgspec.msgpack.Decoder(NodeRecord).decode
_decode_admitted = msgspec.msgpack.Decoder(AdmittedRecord).decode
_decode_index = msgspec.msgpack.Decoder(IndexRecord).decode
_decode_restored = msgspec.msgpack.Decoder(RestoredRecord).decode
decode_restoring = msgspec.msgpack.Decoder(RestoringRecord).decode
_decode_int = msgspec.msgpack.Decoder(int).decode


def find_attr(txn: ReadTxn, ino: InodeId) -> Attr | None:
    data = txn.get(keys.inode(ino))
    return None if data is None else decode_attr(data)


def get_attr(txn: ReadTxn, ino: InodeId) -> Attr:
    """Return an inode's attributes. Raises NotFound, also for a sealed file, which no client may use by number."""
    if (data := txn.get(keys.inode(ino))) is None or (not (attr := decode_attr(data)).nlink and attr.is_sealed):
        raise NotFound
    return attr


def named_attr(txn: ReadTxn, ino: InodeId) -> Attr:
    """Return the attributes of an inode that another key refers to. Raises DamagedMetadata if it is missing."""
    if (data := txn.get(keys.inode(ino))) is None:
        raise DamagedMetadata(f"a directory entry refers to inode {ino}, which is missing")
    return decode_attr(data)


def get_directory(txn: ReadTxn, ino: InodeId) -> Attr:
    """Return a directory's attributes. Raises NotFound, NotADirectory."""
    attr = get_attr(txn, ino)
    if attr.type is not FileType.DIRECTORY:
        raise NotADirectory
    return attr


def put_attr(txn: Txn, attr: Attr) -> None:
    txn.put(keys.inode(attr.ino), encode(attr))


def delete_attr(txn: Txn, ino: InodeId) -> None:
    txn.delete(keys.inode(ino))
    for noted in (keys.recopied(ino), keys.immutable(ino)):
        if txn.get(noted) is not None:
            txn.delete(noted)


def scan_attrs(txn: ReadTxn) -> Iterator[Attr]:
    """Yield the inodes of the live tree, without the shadow files of snapshots."""
    for _, value in txn.scan(keys.INODES, keys.inode(InodeId(FIRST_SNAPSHOT_INODE))):
        yield decode_attr(value)


def get_dentry(txn: ReadTxn, parent: InodeId, name: bytes) -> Dentry | None:
    data = txn.get(keys.dentry(parent, name))
    return None if data is None else decode_dentry(data)


def get_stored_dentry(txn: ReadTxn, parent: InodeId, name: bytes) -> Dentry | None:
    """Like `get_dentry`, but without the computed entry `.snapshots`, which a stored one may hide."""
    dentry = get_dentry(txn, parent, name)
    return None if dentry is not None and is_in_snapshot(dentry.ino) else dentry


def put_dentry(txn: Txn, parent: InodeId, name: bytes, ino: InodeId, kind: FileType) -> None:
    """Create a directory entry under a free name. Raises Exported if the directory is an export (exports.py)."""
    if txn.get(keys.export(parent)) is not None:
        raise Exported("the new name is in an exported directory, whose files are on another machine")
    txn.put(keys.dentry(parent, name), encode(Dentry(ino, kind)))
    txn.put(keys.name(ino, parent, name), b"")


def delete_dentry(txn: Txn, parent: InodeId, name: bytes, ino: InodeId) -> None:
    """Delete the directory entry that refers to `ino`."""
    txn.delete(keys.name(ino, parent, name))
    txn.delete(keys.dentry(parent, name))


def scan_names(txn: ReadTxn, ino: InodeId) -> Iterator[tuple[InodeId, bytes]]:
    """Yield the directory and the name of each entry that refers to an inode."""
    for key, _ in txn.scan(keys.names(ino), prefix_end(keys.names(ino))):
        yield keys.place_of(key)


def scan_dentries(txn: ReadTxn, parent: InodeId, after: bytes = b"") -> Iterator[tuple[bytes, Dentry]]:
    """Yield a directory's entries in name order, starting after the name `after`."""
    start = keys.dentry(parent, after) + (b"\0" if after else b"")
    for key, value in txn.scan(start, prefix_end(keys.dentries(parent))):
        yield keys.name_of(key), decode_dentry(value)


def scan_all_dentries(txn: ReadTxn) -> Iterator[tuple[InodeId, bytes, Dentry]]:
    for key, value in txn.scan(keys.DENTRIES, prefix_end(keys.DENTRIES)):
        yield keys.parent_of(key), keys.name_of(key), decode_dentry(value)


def scan_entries(txn: ReadTxn, parent: InodeId, after: bytes = b"") -> Iterator[Entry]:
    for name, dentry in scan_dentries(txn, parent, after):
        yield Entry(name, named_attr(txn, dentry.ino))


def is_empty(txn: ReadTxn, directory: InodeId) -> bool:
    """Return whether a directory has no entries. An export never counts as empty, so rmdir and rename spare it."""
    return next(scan_dentries(txn, directory), None) is None and txn.get(keys.export(directory)) is None


DecodePage = Callable[[bytes], list[Extent]]
_EXTENT_BYTES_MAX: Final = 1 + 4 * 9
"""The largest encoded extent: a msgpack array of four 64-bit integers."""


class LastPage:
    """Caches the last decoded page, for callers that read a long page of an older format in several snapshots.

    It compares the encoded bytes. The file's version would not do, because compaction moves data without changing it.
    """

    def __init__(self) -> None:
        self._data = b""
        self._extents: list[Extent] = []

    def __len__(self) -> int:
        return len(self._extents)

    def decode(self, data: bytes) -> list[Extent]:
        """Return the page's extents. The caller must not modify the list."""
        if (copy := bytes(data)) != self._data:
            self._data, self._extents = copy, decode_page(copy)
        return self._extents


def get_page(txn: ReadTxn, ino: InodeId, start: int, decode: DecodePage = decode_page) -> list[Extent]:
    data = txn.get(keys.page(ino, start))
    return [] if data is None else decode(data)


def put_page(txn: Txn, ino: InodeId, start: int, extents: list[Extent]) -> None:
    if extents:
        txn.put(keys.page(ino, start), encode(extents))
    else:
        txn.delete(keys.page(ino, start))


def get_page_offsets(txn: ReadTxn, ino: InodeId, index: int) -> list[int]:
    """Return the offsets of a chunk's pages within the chunk. The first is always 0, even if that page is empty."""
    data = txn.get(keys.page_list(ino, index))
    return [0] if data is None else [0, *_decode_offsets(data)]


def put_page_offsets(txn: Txn, ino: InodeId, index: int, offsets: list[int]) -> None:
    if offsets[1:]:
        txn.put(keys.page_list(ino, index), encode(offsets[1:]))
    else:
        txn.delete(keys.page_list(ino, index))


def scan_pages(
    txn: ReadTxn, ino: InodeId, start: int = 0, end: int = FILE_SIZE_MAX, decode: DecodePage = decode_page
) -> Iterator[tuple[int, list[Extent]]]:
    """Yield the start and the extents of each non-empty page that overlaps bytes [start, end) of a file."""
    index, within = divmod(start, BLOCK_SIZE)
    base = start - within
    is_one_chunk = end <= base + BLOCK_SIZE
    offsets = get_page_offsets(txn, ino, index) if within or is_one_chunk else [0]
    first = bisect_right(offsets, within) - 1
    if is_one_chunk:  # most files have one page, and a scan costs several times as much as reading one key
        for offset in offsets[first : max(first + 1, bisect_left(offsets, end - base))]:
            if page := get_page(txn, ino, base + offset, decode):
                yield base + offset, page
    else:
        for key, value in txn.scan(keys.page(ino, base + offsets[first]), keys.page(ino, end)):
            yield keys.page_start(key), decode(value)


def scan_fragmented(txn: ReadTxn, ino: int = 0, index: int = 0) -> Iterator[tuple[InodeId, int]]:
    """Yield the (inode, chunk) pairs that are queued for defragmentation, from the given one on."""
    for key, _ in txn.scan(keys.fragmented(InodeId(ino), index), prefix_end(keys.FRAGMENTED)):
        yield keys.chunk_named(key)


def few_extents(txn: ReadTxn, ino: InodeId, limit: int) -> list[Extent] | None:
    """Return all extents of a file, or None if there are more than `limit`. Oversized pages are not decoded."""
    found: list[Extent] = []
    for _, value in txn.scan(keys.chunk(ino, 0), prefix_end(keys.chunks(ino))):
        if len(value) > (limit + 1) * _EXTENT_BYTES_MAX:  # one more for the list's header
            return None
        found += decode_page(value)
        if len(found) > limit:
            return None
    return found


def find_block(txn: ReadTxn, block: BlockId) -> BlockRecord | None:
    data = txn.get(keys.block(block))
    return None if data is None else decode_block(data)


def used_block(txn: ReadTxn, block: BlockId) -> BlockRecord:
    """Return the record of a block that an extent refers to. Raises DamagedMetadata if it is missing."""
    if (data := txn.get(keys.block(block))) is None:
        raise DamagedMetadata(f"block {block:016x} is in use, but its record is missing")
    return decode_block(data)


def scan_blocks(txn: ReadTxn, after: int = -1, last: int = keys.MAX_ID) -> Iterator[tuple[BlockId, BlockRecord]]:
    """Yield the blocks with ids in (after, last], in order."""
    if after >= last:
        return
    end = keys.block(BlockId(last)) + b"\0"
    for key, value in txn.scan(keys.block(BlockId(after + 1)), end):
        yield keys.block_of(key), decode_block(value)


def scan_references(txn: ReadTxn, block: BlockId, ino: InodeId | None = None) -> Iterator[tuple[InodeId, int]]:
    """Yield the inode and the start of each page that uses a block, in all files or only in `ino`."""
    start = keys.references(block) if ino is None else keys.reference(block, ino, 0)
    end = prefix_end(start) if ino is None else keys.reference(block, ino, FILE_SIZE_MAX)
    for key, _ in txn.scan(start, end):
        yield keys.reference_target(key)


def scan_users(txn: ReadTxn, block: BlockId) -> Iterator[InodeId]:
    """Yield each file that uses a block, without visiting all of its pages."""
    start, end = keys.references(block), prefix_end(keys.references(block))
    last, skipped = None, 0
    while True:
        for key, _ in txn.scan(start, end):
            if (ino := keys.reference_target(key)[0]) != last:
                last, skipped = ino, 0
                yield ino
            elif (skipped := skipped + 1) > _SKIPPED_MAX:
                start = keys.reference(block, ino, FILE_SIZE_MAX)
                break
        else:
            return


def find_references(txn: ReadTxn, blocks: Iterable[BlockId]) -> set[tuple[InodeId, int]]:
    """Return the inode and the start of each page that uses any of the blocks."""
    return {keys.reference_target(key) for _, key, _ in scan_owned(txn, keys.references, blocks)}


def scan_owned(txn: ReadTxn, prefix: Callable[[N], bytes], owners: Iterable[N]) -> Iterator[tuple[N, bytes, bytes]]:
    """Yield the owner, the key and the value of all keys that begin with the `prefix` of an inode or block, in order.

    Those that were created in sequence are adjacent in the store, so one scan covers them.
    """
    wanted = {prefix(owner): owner for owner in owners}
    in_order = sorted(wanted)
    at = 0
    while at < len(in_order):
        skipped = 0
        for key, value in txn.scan(in_order[at], prefix_end(in_order[-1])):
            if (owner := wanted.get(key[: keys.OWNER_END])) is not None:
                yield owner, key, value
                skipped = 0
            elif (skipped := skipped + 1) > _SKIPPED_MAX:
                at = bisect_left(in_order, key)
                break
        else:
            break


def get_totals(txn: ReadTxn) -> Totals:
    data = txn.get(keys.TOTALS)
    return Totals() if data is None else _decode_totals(data)


def add_totals(txn: Txn, *, files: int = 0, directories: int = 0, bytes: int = 0) -> None:
    totals = get_totals(txn)
    changed = Totals(totals.files + files, totals.directories + directories, totals.bytes + bytes)
    txn.put(keys.TOTALS, encode(changed))


def last_inode(txn: ReadTxn) -> InodeId:
    """Return the highest inode number ever allocated."""
    data = txn.get(keys.LAST_INODE)
    return InodeId(_decode_int(data)) if data else ROOT


def next_inode(txn: Txn) -> InodeId:
    return reserve_inodes(txn, 1)[0]


def reserve_inodes(txn: Txn, count: int) -> tuple[InodeId, InodeId]:
    """Allocate `count` inode numbers, and return them as a range [first, end). Raises NoSpace."""
    first = last_inode(txn) + 1
    if first + count > INODES_END:
        raise NoSpace("the cluster has used all of its inode numbers")
    txn.put(keys.LAST_INODE, encode(first + count - 1))
    return InodeId(first), InodeId(first + count)


@functools.lru_cache(maxsize=1)  # most commits read the format
def decode_cluster(data: bytes) -> ClusterRecord:
    """Decode the cluster record and verify its checksum. Raises DamagedMetadata, msgspec.DecodeError."""
    record, fields = msgspec.msgpack.decode(data, type=ClusterRecord), msgspec.msgpack.decode(data)
    match fields:
        case [_, _, _, _, bytes(checksum), *_] if checksum != _checksum_of(record):
            raise DamagedMetadata("the cluster record does not match its checksum")
        case [_, _, _] | [_, _, _, _] if record.format > FORMAT_VERSION:  # every later build writes a checksum
            raise DamagedMetadata(f"the cluster record has format {record.format} but no checksum")
    return record


def _checksum_of(record: ClusterRecord) -> bytes:
    return crc32c(encode(record)).to_bytes(4, "little")


def get_cluster(txn: ReadTxn) -> ClusterRecord | None:
    data = txn.get(keys.CLUSTER)
    return None if data is None else decode_cluster(data)


def put_cluster(txn: Txn, record: ClusterRecord) -> None:
    txn.put(keys.CLUSTER, encode((*msgspec.structs.astuple(record), _checksum_of(record))))


def begin_cluster(txn: Txn, cluster_id: str, now_ns: int) -> None:
    """Initialize an empty store for a new cluster, in the current format."""
    txn.put(CHECKSUMS, b"")
    put_cluster(txn, ClusterRecord(cluster_id, now_ns, FORMAT_VERSION))


def get_format(txn: ReadTxn) -> int:
    """Return the store's format version, or FIRST_FORMAT if the store has no cluster record yet."""
    record = get_cluster(txn)
    return FIRST_FORMAT if record is None else record.format


def get_index(txn: ReadTxn) -> IndexRecord | None:
    data = txn.get(keys.INDEX)
    return None if data is None else _decode_index(data)


def put_index(txn: Txn, record: IndexRecord) -> None:
    txn.put(keys.INDEX, encode(record))


def get_restored(txn: ReadTxn) -> RestoredRecord | None:
    data = txn.get(keys.RESTORED)
    return None if data is None else _decode_restored(data)


def put_restored(txn: Txn, record: RestoredRecord) -> None:
    txn.put(keys.RESTORED, encode(record))


def get_restoring(txn: ReadTxn) -> RestoringRecord | None:
    data = txn.get(keys.RESTORING)
    return None if data is None else decode_restoring(data)


def put_restoring(txn: Txn, record: RestoringRecord) -> None:
    txn.put(keys.RESTORING, encode(record))


def delete_restoring(txn: Txn) -> None:
    txn.delete(keys.RESTORING)


def put_node(txn: Txn, record: NodeRecord) -> None:
    txn.put(keys.node(record.node_id), encode(record))


def put_admitted(txn: Txn, record: AdmittedRecord) -> None:
    txn.put(keys.admitted(record.node_id), encode(record))


def scan_nodes(txn: ReadTxn) -> Iterator[NodeRecord]:
    for _, value in txn.scan(keys.NODES, prefix_end(keys.NODES)):
        yield _decode_node(value)


def scan_admitted(txn: ReadTxn) -> Iterator[AdmittedRecord]:
    for _, value in txn.scan(keys.ADMITTED, prefix_end(keys.ADMITTED)):
        yield _decode_admitted(value)


def put_state(txn: Txn, key: bytes, value: int = 0) -> None:
    """Store an integer under a key with one of the `s` prefixes, such as `keys.garbage(block)`."""
    txn.put(key, encode(value))


def scan_state(txn: ReadTxn, prefix: bytes) -> Iterator[tuple[int, int]]:
    """Yield the ids and values stored under one of the `s` prefixes."""
    for key, value in txn.scan(prefix, prefix_end(prefix)):
        yield keys.state_id(key), _decode_int(value)
