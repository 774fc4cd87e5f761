"""Chooses the datanode for a download, and keeps the file from being collected until the client gets there."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Container, Iterable, Sequence
from itertools import islice
from random import Random
from typing import Final, NamedTuple

from dfslib.errors import NotEnoughDatanodes
from dfslib.model import Attr, Extent, InodeId, NodeId
from dfslib.namenode.blocks.reclaiming import ReclaimPolicy
from dfslib.namenode.cluster.membership.registry import Datanode
from dfslib.runtime.clocks import Clock
from dfslib.tree import records
from dfslib.tree.content import read_some
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire import inline_layouts

_PAGES_EXAMINED: Final = 4
"""How many of a file's first pages are examined to choose a datanode. One with a large file's first blocks probably
has the rest, and any datanode can fetch missing ones.
"""
_EXTENTS_EXAMINED: Final = 256
"""Bounds the time that a fragmented file blocks the event loop."""
_READERS_AT_HOME: Final = 4
"""Readers per second that go to a single datanode. It can stream to a few at network speed."""
_FILES_REMEMBERED: Final = 10_000


class Popularity:
    """Counts each file's readers per second, for the most recently requested files."""

    def __init__(self) -> None:
        self._asked: OrderedDict[InodeId, tuple[int, int]] = OrderedDict()

    def ask(self, ino: InodeId, now_s: float) -> bool:
        """Count one more reader, and return whether the file has too many in this second for one datanode."""
        second, count = self._asked.pop(ino, (0, 0))
        count = count + 1 if second == int(now_s) else 1
        self._asked[ino] = int(now_s), count
        if len(self._asked) > _FILES_REMEMBERED:
            self._asked.popitem(last=False)
        return count > _READERS_AT_HOME


class Readers:
    """The files that are open or were recently redirected to. They are kept even after they are unlinked.

    A redirected client reaches the datanode a moment later, when the file may have been replaced. Without this it would
    get "not found" for a path that has always existed.
    """

    def __init__(self, is_open: Container[InodeId], policy: ReclaimPolicy, clock: Clock) -> None:
        """Set up the tracking of files in use. `is_open` contains the files that mounts have open."""
        self._is_open = is_open
        self._keep_s = policy.arrival_s
        self._monotonic = clock.monotonic_s
        self._sent: OrderedDict[InodeId, float] = OrderedDict()

    def sent(self, ino: InodeId) -> None:
        """Record that a client was just redirected to this file."""
        self._sent.pop(ino, None)
        self._sent[ino] = self._monotonic()
        if len(self._sent) > _FILES_REMEMBERED:
            self._sent.popitem(last=False)

    def __contains__(self, ino: object) -> bool:
        """Return whether a file must be kept. Safe to call from any thread."""
        sent_s = self._sent.get(ino)  # type: ignore[call-overload]
        return (sent_s is not None and self._monotonic() - sent_s < self._keep_s()) or ino in self._is_open


class FileStart(NamedTuple):
    """The blocks at the start of a file. `extents` is its whole layout if a URL may carry that, and otherwise None."""

    blocks: list[records.BlockRecord]
    extents: list[Extent] | None


def read_start(txn: ReadTxn, attr: Attr) -> FileStart:
    """Read as much of a file's layout as a redirect needs. `attr` may come from an earlier snapshot."""
    if attr.size <= inline_layouts.FILE_BYTES_MAX and records.find_attr(txn, attr.ino) == attr:
        extents, rest = read_some(txn, attr.ino, 0, attr.size, inline_layouts.EXTENTS_MAX)
        if rest is None:
            blocks = [records.used_block(txn, extent.block) for extent in extents]
            return FileStart(blocks, None if any(block.deferred for block in blocks) else extents)
    pages = islice(records.scan_pages(txn, attr.ino), _PAGES_EXAMINED)
    first = islice((extent for _, page in pages for extent in page), _EXTENTS_EXAMINED)
    return FileStart([records.used_block(txn, extent.block) for extent in first], None)


def choose_source(
    blocks: Iterable[records.BlockRecord], alive: Sequence[Datanode], reader_host: str, popular: bool, chance: Random
) -> Datanode:
    """Choose a live datanode that holds a file's `blocks`, preferring one on the reader's host.

    Readers of one file go to the first holder of its first block, where it is most likely cached. Readers of a
    `popular` file are spread over all holders. Raises NotEnoughDatanodes if no datanode is alive.
    """
    if not alive:
        raise NotEnoughDatanodes("no datanode is alive")
    best = list(alive)
    home: NodeId | None = None
    for record in blocks:
        home = home or (record.nodes[0] if record.nodes else None)
        holders = [node for node in best if node.id in record.nodes]
        best = holders or best
    near = [node for node in best if node.host == reader_host]
    candidates = near or best
    if not popular:
        for node in candidates:
            if node.id == home:
                return node
    return chance.choice(candidates)
