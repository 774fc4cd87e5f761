"""Checks the invariants that keys.py lists for the live tree and the blocks. It only reads and repairs nothing.

history/snapshots/check.py adds those of snapshots.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator
from itertools import chain, repeat
from typing import Final

from crc32c import crc32c

from dfslib.model import BLOCK_SIZE, FILE_SIZE_MAX, REPLICATION_ALL, ROOT, Attr, BlockId, Extent, FileType, InodeId
from dfslib.tree import extents, keys, records, stripes
from dfslib.tree.copies import lacking, wanted_copies
from dfslib.tree.deferred import find_deferred, scan_deferred
from dfslib.tree.exports import scan_exports
from dfslib.tree.fsck.object_check import check_objects
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.fsck.project_check import check_projects
from dfslib.tree.fsck.version_check import check_versions
from dfslib.tree.fsck.volume_check import check_volumes
from dfslib.tree.holders import find_index
from dfslib.tree.records import BlockRecord, IndexRecord, Totals
from dfslib.tree.transactions.engine import CHECKSUMS, ReadTxn, prefix_end
from dfslib.tree.versions import is_kept
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION

_PAGE_BITS: Final = 1 << 15
_PAGES_CACHED: Final = 4096
"""Decoded pages cached during the block scan. Blocks with adjacent ids mostly belong to the same pages."""
_NAMES_FORMAT: Final = 9
"""The first format with the index of names."""
_DIRECTORY_LINKS: Final = 2
"""The link count of a directory without subdirectories: its own name and its '.'."""


def check_shard(txn: ReadTxn, block: BlockId, record: BlockRecord) -> Iterator[Problem]:
    found = stripes.find_stripe(txn, record.stripe)
    if found is None or block not in found.stripe.shards:
        yield Problem("shard belongs to a stripe that is missing or does not list it", None, block)


def check_stripes(txn: ReadTxn) -> Iterator[Problem]:
    for found in stripes.scan_stripes(txn):
        stripe, is_needed = found.stripe, False
        for index, shard in enumerate(stripe.shards):
            record = records.find_block(txn, shard)
            expected = stripe.id, stripe.size_of(index), stripe.sums[index]
            if record is None or (record.stripe, record.size, record.crc32c) != expected:
                yield Problem("shard is missing or does not match its stripe", None, shard)
            elif record.live and index >= stripe.data:
                yield Problem("a file uses a parity shard", None, shard)
            else:
                is_needed |= record.live > 0 or txn.get(keys.garbage(shard)) is not None
        if not is_needed:
            yield Problem("stripe is unused, but none of its shards is listed as garbage", None, stripe.id)


def check_indexes(txn: ReadTxn, index: IndexRecord) -> Iterator[Problem]:
    """Yield mismatches between the indexes, which must be complete, and the blocks.

    This reads all blocks and the references of those in use.
    """
    for block, record in records.scan_blocks(txn):
        for node in record.nodes:
            if txn.get(keys.holding(keys.node_number(node), block)) is None:
                yield Problem(f"block is missing from the index of datanode {node}", None, block)
        if not record.wants_copies or index.after is not None:
            continue
        if txn.get(keys.unsettled(len(record.nodes), block)) is not None:
            continue
        # Repair finds replicas on drained or forgotten datanodes through the index of those datanodes.
        wanted = wanted_copies(txn, block, index.replication)
        short = lacking(record.nodes, wanted, index.nodes if wanted == REPLICATION_ALL else record.nodes)
        files = records.scan_users(txn, block)
        if short > 0 and all(txn.get(keys.recopied(ino)) is None for ino in files):
            yield Problem(f"block lacks {short} replicas but is not queued for repair", None, block)
    for key, _ in txn.scan(keys.HOLDINGS, prefix_end(keys.HOLDINGS)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or keys.owner(key) not in map(keys.node_number, known.nodes):
            yield Problem("block is in the index of a datanode that its record does not list", None, block)
    for key, _ in txn.scan(keys.UNSETTLED, prefix_end(keys.UNSETTLED)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or not known.wants_copies or key != keys.unsettled(len(known.nodes), block):
            yield Problem("block is queued for repair but is unused or has a different replica count", None, block)
    for key, _ in txn.scan(keys.MISPLACED, prefix_end(keys.MISPLACED)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or not known.wants_copies:
            yield Problem("a block that is not in use is listed as misplaced", None, block)
    for number, _ in records.scan_state(txn, keys.RECOPIED):
        if records.find_attr(txn, InodeId(number)) is None:
            yield Problem("a missing inode is listed as having changed its replication", InodeId(number))


class _Bitmap:
    """A set of integers, stored as a bitmap whose pages are allocated on demand."""

    def __init__(self) -> None:
        self._pages: dict[int, bytearray] = {}

    def add(self, number: int) -> bool:
        """Add a number and return whether it was absent."""
        page = self._pages.setdefault(number // _PAGE_BITS, bytearray(_PAGE_BITS // 8))
        place, bit = number % _PAGE_BITS // 8, 1 << number % 8
        new = not page[place] & bit
        page[place] |= bit
        return new

    def __contains__(self, number: int) -> bool:
        page = self._pages.get(number // _PAGE_BITS)
        return page is not None and bool(page[number % _PAGE_BITS // 8] & 1 << number % 8)


def check(txn: ReadTxn) -> Iterator[Problem]:
    """Yield every violated invariant of the metadata, in no particular order.

    This takes a few lookups per entry, extent and block. It needs two bits of memory per inode number ever used (less
    if long ranges were deleted), a dictionary entry per additional hard link, and a small page cache. Raises msgspec's
    errors if a record cannot be decoded.
    """
    names = _Names()
    is_intact, project_ids = True, set[InodeId]()
    for problem in chain(_check_dentries(txn, names), _check_inodes(txn, names, project_ids), _check_rooted(txn)):
        is_intact = False
        yield problem
    if is_intact:
        yield from check_projects(txn, has_ids=any(project_ids))
    if records.get_format(txn) >= _NAMES_FORMAT or txn.get(keys.CLUSTER) is None:
        yield from _check_name_index(txn)
    yield from _check_detached(txn)
    yield from _check_orphans(txn)
    yield from _check_immutable(txn)
    yield from _check_exports(txn)
    yield from check_volumes(txn)
    yield from check_versions(txn)
    yield from check_objects(txn)
    yield from _check_xattrs(txn)
    yield from _check_chunks(txn)
    yield from _check_chunk_lists(txn)
    yield from _check_blocks(txn)
    yield from _check_requests(txn)
    if (index := find_index(txn)) is not None and index.is_kept:
        yield from check_indexes(txn, index)
    if txn.get(keys.CLUSTER) is None and txn.get(CHECKSUMS) is not None:
        yield Problem("the cluster record is missing")
    elif not FIRST_FORMAT <= (format := records.get_format(txn)) <= FORMAT_VERSION:
        yield Problem(f"the store has format {format}; known formats are {FIRST_FORMAT} to {FORMAT_VERSION}")
    elif format == FORMAT_VERSION and txn.get(CHECKSUMS) is None:
        yield Problem(f"the store has format {format}, but its values have no checksums")


def missing_names(txn: ReadTxn) -> Iterator[InodeId]:
    """Yield each inode that has fewer directory entries than it should, once per missing entry."""
    names = _Names()
    for _, _, dentry in records.scan_all_dentries(txn):
        names.add(dentry.ino)
    for attr in records.scan_attrs(txn):
        wanted = int(attr.ino != ROOT and txn.get(keys.detached(attr.ino)) is None) if attr.is_dir else attr.nlink
        yield from repeat(attr.ino, wanted - names.count(attr.ino))


class _Names:
    """Counts the directory entries that refer to each inode."""

    def __init__(self) -> None:
        self._named = _Bitmap()
        self._further: Counter[InodeId] = Counter()

    def add(self, ino: InodeId) -> None:
        if not self._named.add(ino):
            self._further[ino] += 1

    def count(self, ino: InodeId) -> int:
        return int(ino in self._named) + self._further.get(ino, 0)


def _check_dentries(txn: ReadTxn, names: _Names) -> Iterator[Problem]:
    """Check that each entry's directory and inode exist and agree with the entry."""
    previous: InodeId | None = None
    for parent, name, dentry in records.scan_all_dentries(txn):
        if parent != previous:
            previous = parent
            directory = records.find_attr(txn, parent)
            if directory is None or not directory.is_dir:
                what = "does not exist" if directory is None else "is not a directory"
                yield Problem(f"entries starting at {name!r} belong to inode {parent}, which {what}", parent)
        names.add(dentry.ino)
        attr = records.find_attr(txn, dentry.ino)
        if attr is None:
            yield Problem(f"entry {name!r} of inode {parent} refers to a missing inode", dentry.ino)
            continue
        if not name or name in (b".", b"..") or b"/" in name or b"\0" in name:
            yield Problem(f"entry {name!r} of inode {parent} has an invalid name", dentry.ino)
        if attr.type is not dentry.type:
            yield Problem(
                f"entry {name!r} of inode {parent} has type {dentry.type.name}, but its inode is {attr.type.name}",
                dentry.ino,
            )
        if attr.ino == ROOT:
            yield Problem(f"entry {name!r} of inode {parent} refers to the root", dentry.ino)
        elif attr.is_dir and attr.parent != parent:
            yield Problem(
                f"entry {name!r} of inode {parent} refers to a directory whose parent is {attr.parent}", dentry.ino
            )


def _check_name_index(txn: ReadTxn) -> Iterator[Problem]:
    """Check that the `m` keys and the directory entries match one to one."""
    indexed = 0
    for parent, name, dentry in records.scan_all_dentries(txn):
        if txn.get(keys.name(dentry.ino, parent, name)) is None:
            yield Problem(f"entry {name!r} of inode {parent} is missing from the index of names", dentry.ino)
        else:
            indexed += 1
    if extra := sum(1 for _ in txn.scan(keys.NAMES, prefix_end(keys.NAMES))) - indexed:
        yield Problem(f"the index of names has {extra} keys without a directory entry")


def _check_inodes(txn: ReadTxn, names: _Names, project_ids: set[InodeId]) -> Iterator[Problem]:
    """Check each inode, and the totals over all inodes. Add their project ids to `project_ids`."""
    files = directories = allocated = last = 0
    for attr in records.scan_attrs(txn):
        last = max(last, attr.ino)
        if attr.is_sealed and txn.get(keys.orphan(attr.ino)) is None:
            if not is_kept(txn, attr.ino):
                yield Problem("file is sealed but is not a version", attr.ino)
            yield from _check_file(txn, attr, names.count(attr.ino))
            continue
        allocated += attr.allocated
        project_ids.add(attr.project)
        if attr.is_dir:
            directories += 1
            yield from _check_directory(txn, attr, names.count(attr.ino))
        else:
            files += 1
            yield from _check_file(txn, attr, names.count(attr.ino))
    root = records.find_attr(txn, ROOT)
    if root is None or not root.is_dir or root.parent != ROOT:
        yield Problem("the root is missing, is not a directory, or is not its own parent", ROOT)
    totals = records.get_totals(txn)
    if totals != (counted := Totals(files, directories, allocated)):
        yield Problem(f"the stored totals are {totals}, but the inodes add up to {counted}")
    if last > (issued := records.last_inode(txn)):
        yield Problem(f"inode {last} is above the last allocated inode number, {issued}", InodeId(last))


def _check_directory(txn: ReadTxn, attr: Attr, names: int) -> Iterator[Problem]:
    subdirectories = sum(d.type is FileType.DIRECTORY for _, d in records.scan_dentries(txn, attr.ino))
    if attr.nlink != _DIRECTORY_LINKS + subdirectories:
        yield Problem(f"directory has nlink {attr.nlink} and {subdirectories} subdirectories", attr.ino)
    is_detached = txn.get(keys.detached(attr.ino)) is not None
    wanted = 0 if is_detached or attr.ino == ROOT else 1
    if names != wanted:
        what = "detached " if is_detached else ""
        yield Problem(f"{what}directory has {names} names instead of {wanted}", attr.ino)
    if attr.size or attr.allocated or attr.target:
        yield Problem("directory has a size, content or a target", attr.ino)


def _check_file(txn: ReadTxn, attr: Attr, names: int) -> Iterator[Problem]:
    orphaned = attr.type is FileType.FILE and txn.get(keys.orphan(attr.ino)) is not None
    if attr.nlink != names or bool(names) == (orphaned or attr.is_sealed):
        what = ", and is listed as an orphan" if orphaned else ""
        yield Problem(f"inode has nlink {attr.nlink} and {names} names{what}", attr.ino)
    if attr.immutable and txn.get(keys.immutable(attr.ino)) is None:
        yield Problem("file is immutable but missing from the list of immutable files", attr.ino)
    if attr.parent and not (attr.is_sealed and attr.type is FileType.FILE):
        yield Problem(f"inode is not a directory but has parent {attr.parent}", attr.ino)
    if attr.type is FileType.SYMLINK:
        if not attr.target or attr.size != len(attr.target):
            yield Problem(f"symbolic link has size {attr.size} and a target of {len(attr.target)} bytes", attr.ino)
    elif attr.target:
        yield Problem("inode is not a symbolic link but has a target", attr.ino)
    elif attr.type is not FileType.FILE and attr.size:
        yield Problem(f"inode is not a regular file but has size {attr.size}", attr.ino)
    if attr.type is FileType.FILE:
        if not 0 <= attr.size <= FILE_SIZE_MAX:
            yield Problem(f"file has size {attr.size}", attr.ino)
        if attr.allocated and next(records.scan_pages(txn, attr.ino), None) is None:
            yield Problem(f"file has {attr.allocated} bytes allocated and no extents", attr.ino)
    elif attr.allocated:
        yield Problem(f"inode is not a regular file but has {attr.allocated} bytes allocated", attr.ino)


def _check_detached(txn: ReadTxn) -> Iterator[Problem]:
    for number, _ in records.scan_state(txn, keys.DETACHED):
        ino = InodeId(number)
        attr = records.find_attr(txn, ino)
        if attr is None or not attr.is_dir or ino == ROOT:
            yield Problem("inode is listed as detached but is missing, is the root, or is not a directory", ino)


def _check_orphans(txn: ReadTxn) -> Iterator[Problem]:
    for number, _ in records.scan_state(txn, keys.ORPHANS):
        attr = records.find_attr(txn, InodeId(number))
        if attr is None or attr.type is not FileType.FILE:
            yield Problem("inode is listed as an orphan but is missing or not a regular file", InodeId(number))


def _check_immutable(txn: ReadTxn) -> Iterator[Problem]:
    for number, _ in records.scan_state(txn, keys.IMMUTABLES):
        attr = records.find_attr(txn, InodeId(number))
        if attr is None or not attr.immutable:
            yield Problem("inode is listed as immutable but is missing or not immutable", InodeId(number))


def _check_rooted(txn: ReadTxn) -> Iterator[Problem]:
    """Check that every directory's chain of parents ends at the root or at a detached directory, without a cycle."""
    rooted = _Bitmap()
    rooted.add(ROOT)
    for attr in records.scan_attrs(txn):
        if not attr.is_dir or attr.ino in rooted:
            continue
        ancestors: dict[InodeId, None] = {}  # an ordered set
        here: Attr | None = attr
        while here is not None and here.ino not in rooted and here.ino not in ancestors:
            ancestors[here.ino] = None
            if txn.get(keys.detached(here.ino)) is not None:
                rooted.add(here.ino)
            else:
                here = records.find_attr(txn, here.parent)
        if here is None or here.ino not in rooted:
            yield Problem("directory is not reachable from the root", attr.ino)
        for ino in ancestors:
            rooted.add(ino)  # report each cycle only once


def _check_exports(txn: ReadTxn) -> Iterator[Problem]:
    for ino, _ in scan_exports(txn):
        attr = records.find_attr(txn, ino)
        if attr is None or not attr.is_dir or next(records.scan_dentries(txn, ino), None) is not None:
            yield Problem("inode is listed as an export but is not an empty directory", ino)


def _check_xattrs(txn: ReadTxn) -> Iterator[Problem]:
    for number in _owners(txn, keys.XATTRS):
        if records.find_attr(txn, InodeId(number)) is None:
            yield Problem("extended attributes belong to a missing inode", InodeId(number))


def _owners(txn: ReadTxn, prefix: bytes) -> Iterator[int]:
    """Yield each distinct id that follows a one-letter key prefix."""
    start, end = prefix, prefix_end(prefix)
    while (first := next(iter(txn.scan(start, end)), None)) is not None:
        number = keys.owner(first[0])
        yield number
        start = prefix_end(first[0][: keys.OWNER_END])


def _check_chunks(txn: ReadTxn) -> Iterator[Problem]:
    for number in _owners(txn, keys.CHUNKS):
        ino = InodeId(number)
        attr = records.find_attr(txn, ino)
        if attr is None or attr.type is not FileType.FILE:
            yield Problem("extents belong to an inode that is missing or not a regular file", ino)
        covered = reached = 0
        listed: tuple[int, set[int]] = -1, set()
        for start, page in records.scan_pages(txn, ino):
            index, within = divmod(start, BLOCK_SIZE)
            if not page:
                yield Problem(f"a page of chunk {index} is stored but has no extents", ino)
            if within and listed[0] != index:
                listed = index, set(records.get_page_offsets(txn, ino, index))
            if within and (within not in listed[1] or start < reached):
                yield Problem(f"the page at {start} is not listed, or starts inside an extent", ino)
            reached = start
            for extent in page:
                if extent.length <= 0 or extent.offset < reached or extent.end > (index + 1) * BLOCK_SIZE:
                    yield Problem(
                        f"{extent} is out of order, overlaps, or extends outside chunk {index}", ino, extent.block
                    )
                reached = max(reached, extent.end)
                covered += extent.length
                yield from _check_extent(txn, ino, start, extent)
        if attr is not None and reached > attr.size:
            yield Problem(f"extents end at {reached}, past the end of the file at {attr.size}", ino)
        if attr is not None and covered != attr.allocated:
            yield Problem(f"inode records {attr.allocated} allocated bytes, but its extents cover {covered}", ino)


def _check_chunk_lists(txn: ReadTxn) -> Iterator[Problem]:
    """Check that listed pages exist, and that chunks queued for defragmentation have extents."""
    for key, _ in txn.scan(keys.PAGE_LISTS, prefix_end(keys.PAGE_LISTS)):
        ino, index = keys.chunk_named(key)
        offsets = records.get_page_offsets(txn, ino, index)
        stored = [at for at in offsets[1:] if txn.get(keys.page(ino, index * BLOCK_SIZE + at)) is not None]
        if not stored or offsets != sorted({0, *stored}):
            yield Problem(f"the page list of chunk {index} is empty, is out of order, or has a missing page", ino)
    for ino, index in records.scan_fragmented(txn):
        if next(records.scan_pages(txn, ino, index * BLOCK_SIZE, (index + 1) * BLOCK_SIZE), None) is None:
            yield Problem(f"chunk {index} is queued for defragmentation but has no extents", ino)


def _check_extent(txn: ReadTxn, ino: InodeId, start: int, extent: Extent) -> Iterator[Problem]:
    record = records.find_block(txn, extent.block)
    if record is None:
        yield Problem(f"{extent} refers to a missing block", ino, extent.block)
    elif extent.block_offset < 0 or extent.block_offset + extent.length > record.size:
        yield Problem(f"{extent} extends outside its block of {record.size} bytes", ino, extent.block)
    if txn.get(keys.reference(extent.block, ino, start)) is None:
        yield Problem(f"{extent} has no reference from its block", ino, extent.block)


def _check_blocks(txn: ReadTxn) -> Iterator[Problem]:
    """Check each block's live byte count against the pages that use it, and its garbage, sparse and deferred keys."""
    usage = _usage(txn)
    for block, record in records.scan_blocks(txn):
        live = 0
        for ino, start in records.scan_references(txn, block):
            used = usage(ino, start).get(block, 0)
            live += used
            if not used:
                yield Problem(f"reference from the page at {start}, which does not use the block", ino, block)
        if live != record.live:
            yield Problem(f"block records {record.live} live bytes, but {live} are in use", None, block)
        yield from _check_block_lists(txn, block, record)
        if record.stripe:
            yield from check_shard(txn, block, record)
    yield from check_stripes(txn)
    yield from _check_unknown_blocks(txn)


def _check_block_lists(txn: ReadTxn, block: BlockId, record: BlockRecord) -> Iterator[Problem]:
    is_kept = record.stripe != 0 and txn.get(keys.garbage(block)) is None  # for the other shards of its stripe
    notes = (
        ("garbage", keys.garbage(block), record.live == 0 and not is_kept),
        ("sparse", keys.sparse(block), record.is_sparse),
        ("deferred", keys.deferred(block), record.deferred),
    )
    for what, key, wanted in notes:
        if wanted != (txn.get(key) is not None):
            state = f"{record.live} of {record.size} bytes live"
            yield Problem(f"block with {state} is {'not ' if wanted else ''}listed as {what}", None, block)
    if len(set(record.nodes)) != len(record.nodes):
        yield Problem("block lists a datanode twice", None, block)
    if (data := find_deferred(txn, block)) is not None and (len(data), crc32c(data)) != (record.size, record.crc32c):
        yield Problem("the data of a deferred block does not match its size or checksum", None, block)


def _check_unknown_blocks(txn: ReadTxn) -> Iterator[Problem]:
    for number in _owners(txn, keys.REFERENCES):
        if records.find_block(txn, BlockId(number)) is None:
            yield Problem("references belong to a missing block", None, BlockId(number))
    for prefix, what in ((keys.GARBAGE, "garbage"), (keys.SPARSE, "sparse")):
        for number, _ in records.scan_state(txn, prefix):
            if records.find_block(txn, BlockId(number)) is None:
                yield Problem(f"a missing block is listed as {what}", None, BlockId(number))
    for block, _ in scan_deferred(txn):
        if records.find_block(txn, block) is None:
            yield Problem("deferred data belongs to a missing block", None, block)


def _check_requests(txn: ReadTxn) -> Iterator[Problem]:
    """Check that stored request results and their expiry keys match one to one."""
    times = 0
    for key, _ in txn.scan(keys.REQUEST_TIMES, prefix_end(keys.REQUEST_TIMES)):
        times += 1
        if txn.get(keys.request(keys.request_of(key))) is None:
            yield Problem(f"request {keys.request_of(key)!r} has an expiry key but no stored result")
    answers = sum(1 for _ in txn.scan(keys.REQUESTS, prefix_end(keys.REQUESTS)))
    if answers != times:
        yield Problem(f"{answers} requests have a stored result, but {times} have an expiry key")
    ended = {keys.request_of(key) for key, _ in txn.scan(keys.ENDED_RESULTS, prefix_end(keys.ENDED_RESULTS))}
    slots = txn.scan(keys.RESULT_SLOTS, prefix_end(keys.RESULT_SLOTS))
    for session in {keys.session_of_slot(key) for key, _ in slots}:
        if txn.get(keys.session(session)) is None and session.encode() not in ended:
            yield Problem("an ended session has stored results but no expiry key")


def _usage(txn: ReadTxn) -> Callable[[InodeId, int], dict[BlockId, int]]:
    """Return a function, with an LRU cache, that maps a page to the bytes it uses of each block."""
    cache: OrderedDict[tuple[InodeId, int], dict[BlockId, int]] = OrderedDict()

    def usage(ino: InodeId, start: int) -> dict[BlockId, int]:
        found = cache.get((ino, start))
        if found is None:
            found = extents.bytes_by_block(records.get_page(txn, ino, start))
            cache[ino, start] = found
            if len(cache) > _PAGES_CACHED:
                cache.popitem(last=False)
        else:
            cache.move_to_end((ino, start))
        return found

    return usage
