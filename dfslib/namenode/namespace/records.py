"""Typed reading and writing of the metadata's records. The layout of the keys is in keys.py."""

from __future__ import annotations

import functools
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec
from crc32c import crc32c

from dfslib.errors import Exported, NotADirectory, NotFound
from dfslib.migrations import FIRST_FORMAT
from dfslib.model import ROOT, Attr, BlockId, Entry, Extent, FileType, InodeId, NodeId
from dfslib.namenode.metadata.engine import CHECKSUMS, DamagedMetadata, ReadTxn, Txn, prefix_end
from dfslib.namenode.namespace import keys
from dfslib.version import FORMAT_VERSION

_PASSED_MAX: Final = 4
"""Keys of other blocks that a scan passes over before another one begins behind them, which costs as much as a few."""


class Dentry(msgspec.Struct, frozen=True, array_like=True):
    ino: InodeId
    type: FileType


class BlockRecord(msgspec.Struct, frozen=True, array_like=True):
    """`nodes`: the datanodes known to hold it durably. `deferred`: none is to, its bytes are here (deferred.py). All
    that changes one goes through holders.py."""

    size: int
    crc32c: int
    live: int
    nodes: tuple[NodeId, ...]
    deferred: bool = False

    @property
    def wants_copies(self) -> bool:
        """Whether a file needs it on datanodes."""
        return self.live > 0 and not self.deferred


class ClusterRecord(msgspec.Struct, frozen=True, array_like=True):
    """`epoch` counts how often the metadata was restored. `format`: of everything that is stored (migrations/).

    Every release must be able to read this record, so the store appends no checksum to it. Instead a fifth field is the
    CRC32C of these four; records of the first formats lack it."""

    cluster_id: str
    created_ns: int
    format: int = FIRST_FORMAT
    epoch: int = 0


class IndexRecord(msgspec.Struct, frozen=True, array_like=True):
    """How far `h` and `u` can be relied on.

    `run`: the run of the store that kept them last; where another one has committed since, that was a release which
    keeps none. `is_kept`: every `h` key that is to be there is, and no other. All blocks up to the key `after`, and
    with None all of them, were looked at for a default of `replication` copies and for `nodes`, the datanodes that are
    neither drained nor forgotten: those that have other copies than their files ask for are in `u`.
    """

    run: bytes
    is_kept: bool
    replication: int
    nodes: tuple[NodeId, ...]
    after: bytes | None = b""
    domains: tuple[tuple[NodeId, ...], ...] = ()
    """`nodes` grouped by failure domain. Blocks in too few of these groups are in `u` or `p`."""


class RestoredRecord(msgspec.Struct, frozen=True, array_like=True):
    """The last restore: what was changed after `until_ns` is missing. `held_s`: for so many seconds of this
    namenode's running nothing is deleted from the datanodes; 0 once that is over."""

    until_ns: int
    held_s: float


class RestoringRecord(msgspec.Struct, frozen=True, array_like=True):
    """The store is not whole, and is to be filled from that cluster's copies. `set_aside`: what it has is out of
    date, and is to be kept as a file before it is cleared."""

    cluster_id: str
    set_aside: bool = False


class NodeRecord(msgspec.Struct, frozen=True, array_like=True):
    """What is kept of a datanode while it is away. `dead`: it was, while this namenode was in touch with most of the
    others; until it joins again it counts for nothing."""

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
    """The process of a datanode that was admitted last: its incarnation, and its number among those of its volume.

    `refused`: incarnations of processes that had the same id, and did not descend from the one admitted then. `root`:
    the name of the root key from which the key comes that the datanode has shown; empty where it has shown none.
    `keyed_ns`: when it did that first.
    """

    node_id: NodeId
    incarnation: str = ""
    starts: int = 0
    refused: list[str] = []
    root: str = ""
    keyed_ns: int = 0


class Totals(msgspec.Struct, frozen=True, array_like=True):
    """`files` counts inodes that are no directories; `bytes` what they hold, holes left out."""

    files: int = 0
    directories: int = 1
    bytes: int = 0


encode = msgspec.msgpack.Encoder().encode
decode_attr = msgspec.msgpack.Decoder(Attr).decode
decode_dentry = msgspec.msgpack.Decoder(Dentry).decode
decode_chunk = msgspec.msgpack.Decoder(list[Extent]).decode
decode_block = msgspec.msgpack.Decoder(BlockRecord).decode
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
    """Raises NotFound where the inode is gone."""
    attr = find_attr(txn, ino)
    if attr is None:
        raise NotFound
    return attr


def named_attr(txn: ReadTxn, ino: InodeId) -> Attr:
    """Of an inode that an entry names. Raises DamagedMetadata where it is not there."""
    attr = find_attr(txn, ino)
    if attr is None:
        raise DamagedMetadata(f"an entry names inode {ino}, which is not there")
    return attr


def get_directory(txn: ReadTxn, ino: InodeId) -> Attr:
    """Raises NotFound, or NotADirectory."""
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
    for _, value in txn.scan(keys.INODES, prefix_end(keys.INODES)):
        yield decode_attr(value)


def get_dentry(txn: ReadTxn, parent: InodeId, name: bytes) -> Dentry | None:
    data = txn.get(keys.dentry(parent, name))
    return None if data is None else decode_dentry(data)


def put_dentry(txn: Txn, parent: InodeId, name: bytes, ino: InodeId, kind: FileType) -> None:
    """Raises Exported where the names of the directory are another machine's (exports.py)."""
    if txn.get(keys.export(parent)) is not None:
        raise Exported("this would lie on the disk of another machine, which exports the directory")
    txn.put(keys.dentry(parent, name), encode(Dentry(ino, kind)))


def delete_dentry(txn: Txn, parent: InodeId, name: bytes) -> None:
    txn.delete(keys.dentry(parent, name))


def scan_dentries(txn: ReadTxn, parent: InodeId, after: bytes = b"") -> Iterator[tuple[bytes, Dentry]]:
    """A directory's names, sorted, and what they name; those behind `after`."""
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
    """An export is not: it is no directory that one replaces, or removes by the way."""
    return next(scan_dentries(txn, directory), None) is None and txn.get(keys.export(directory)) is None


DecodeChunk = Callable[[bytes], list[Extent]]
_EXTENT_BYTES_MAX: Final = 1 + 4 * 9
"""In msgpack: an array of four numbers of 64 bits."""


class LastChunk:
    """For who reads a chunk in several snapshots: it is decoded again only where it has changed. The file's version
    does not tell that, since compaction moves bytes without one."""

    def __init__(self) -> None:
        self._data = b""
        self._extents: list[Extent] = []

    def decode(self, data: bytes) -> list[Extent]:
        """The list is not to be changed."""
        if (copy := bytes(data)) != self._data:
            self._data, self._extents = copy, decode_chunk(copy)
        return self._extents


def get_chunk(txn: ReadTxn, ino: InodeId, index: int, decode: DecodeChunk = decode_chunk) -> list[Extent]:
    data = txn.get(keys.chunk(ino, index))
    return [] if data is None else decode(data)


def put_chunk(txn: Txn, ino: InodeId, index: int, extents: list[Extent]) -> None:
    if extents:
        txn.put(keys.chunk(ino, index), encode(extents))
    else:
        txn.delete(keys.chunk(ino, index))


def scan_chunks(
    txn: ReadTxn, ino: InodeId, first: int = 0, decode: DecodeChunk = decode_chunk
) -> Iterator[tuple[int, list[Extent]]]:
    """A file's chunks that hold anything, from chunk `first` on."""
    for key, value in txn.scan(keys.chunk(ino, first), prefix_end(keys.chunks(ino))):
        yield keys.chunk_index(key), decode(value)


def few_extents(txn: ReadTxn, ino: InodeId, limit: int) -> list[Extent] | None:
    """All extents of a file; None where they are more than `limit`. A record too long for so few is not decoded."""
    found: list[Extent] = []
    for _, value in txn.scan(keys.chunk(ino, 0), prefix_end(keys.chunks(ino))):
        if len(value) > (limit + 1) * _EXTENT_BYTES_MAX:  # one more for the head of the list
            return None
        found += decode_chunk(value)
        if len(found) > limit:
            return None
    return found


def find_block(txn: ReadTxn, block: BlockId) -> BlockRecord | None:
    data = txn.get(keys.block(block))
    return None if data is None else decode_block(data)


def used_block(txn: ReadTxn, block: BlockId) -> BlockRecord:
    """Of a block that extents point at. Raises DamagedMetadata where it is not there."""
    record = find_block(txn, block)
    if record is None:
        raise DamagedMetadata(f"block {block:016x} is used, and is not there")
    return record


def scan_blocks(txn: ReadTxn, after: int = -1, last: int = keys.MAX_ID) -> Iterator[tuple[BlockId, BlockRecord]]:
    """Blocks whose ids are in (after, last], in order."""
    if after >= last:
        return
    end = keys.block(BlockId(last)) + b"\0"
    for key, value in txn.scan(keys.block(BlockId(after + 1)), end):
        yield keys.block_of(key), decode_block(value)


def scan_references(txn: ReadTxn, block: BlockId) -> Iterator[tuple[InodeId, int]]:
    """The (inode, chunk) pairs whose extents use a block."""
    prefix = keys.references(block)
    for key, _ in txn.scan(prefix, prefix_end(prefix)):
        yield keys.reference_target(key)


def find_references(txn: ReadTxn, blocks: Iterable[BlockId]) -> set[tuple[InodeId, int]]:
    """The (inode, chunk) pairs whose extents use any of the blocks. Blocks that were made one after the other are
    neighbours in the store, and take one scan together."""
    found: set[tuple[InodeId, int]] = set()
    wanted = set(blocks)
    in_order = sorted(wanted)
    at = 0
    while at < len(in_order):
        passed = 0
        for key, _ in txn.scan(keys.references(in_order[at]), prefix_end(keys.references(in_order[-1]))):
            if (block := keys.owner(key)) in wanted:
                found.add(keys.reference_target(key))
                passed = 0
            elif (passed := passed + 1) > _PASSED_MAX:
                at = bisect_left(in_order, block)
                break
        else:
            break
    return found


def get_totals(txn: ReadTxn) -> Totals:
    data = txn.get(keys.TOTALS)
    return Totals() if data is None else _decode_totals(data)


def add_totals(txn: Txn, *, files: int = 0, directories: int = 0, bytes: int = 0) -> None:
    totals = get_totals(txn)
    changed = Totals(totals.files + files, totals.directories + directories, totals.bytes + bytes)
    txn.put(keys.TOTALS, encode(changed))


def last_inode(txn: ReadTxn) -> InodeId:
    """The highest number that an inode was ever given."""
    data = txn.get(keys.LAST_INODE)
    return InodeId(_decode_int(data)) if data else ROOT


def next_inode(txn: Txn) -> InodeId:
    return reserve_inodes(txn, 1)[0]


def reserve_inodes(txn: Txn, count: int) -> tuple[InodeId, InodeId]:
    """Numbers from the first one up to before the second one, which nobody else is given."""
    first = last_inode(txn) + 1
    txn.put(keys.LAST_INODE, encode(first + count - 1))
    return InodeId(first), InodeId(first + count)


@functools.lru_cache(maxsize=1)  # most commits ask for the format
def decode_cluster(data: bytes) -> ClusterRecord:
    """Raises DamagedMetadata, msgspec.DecodeError."""
    record, fields = msgspec.msgpack.decode(data, type=ClusterRecord), msgspec.msgpack.decode(data)
    match fields:
        case [_, _, _, _, bytes(checksum), *_] if checksum != _checksum_of(record):
            raise DamagedMetadata("the cluster's record is not what was written")
        case [_, _, _] | [_, _, _, _] if record.format > FORMAT_VERSION:  # each later build writes one
            raise DamagedMetadata(f"the cluster's record has format {record.format}, and no checksum")
    return record


def _checksum_of(record: ClusterRecord) -> bytes:
    return crc32c(encode(record)).to_bytes(4, "little")


def get_cluster(txn: ReadTxn) -> ClusterRecord | None:
    data = txn.get(keys.CLUSTER)
    return None if data is None else decode_cluster(data)


def put_cluster(txn: Txn, record: ClusterRecord) -> None:
    txn.put(keys.CLUSTER, encode((*msgspec.structs.astuple(record), _checksum_of(record))))


def begin_cluster(txn: Txn, cluster_id: str, now_ns: int) -> None:
    """Make an empty store that of a new cluster, in the current format."""
    txn.put(CHECKSUMS, b"")
    put_cluster(txn, ClusterRecord(cluster_id, now_ns, FORMAT_VERSION))


def get_format(txn: ReadTxn) -> int:
    """Return the format of the store; the first one if it has no cluster yet."""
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
    """Note a block or an inode under one of the `s` prefixes."""
    txn.put(key, encode(value))


def scan_state(txn: ReadTxn, prefix: bytes) -> Iterator[tuple[int, int]]:
    """The ids under one of the `s` prefixes, with their values."""
    for key, value in txn.scan(prefix, prefix_end(prefix)):
        yield keys.state_id(key), _decode_int(value)
