"""Which datanode a reader is sent to, and that the file is still there when he comes."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Container, Sequence
from itertools import islice
from random import Random
from typing import Final

from dfslib.errors import NotEnoughDatanodes
from dfslib.model import Attr, InodeId, NodeId
from dfslib.namenode.membership.registry import Datanode
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace import records

_CHUNKS_LOOKED_AT: Final = 4
"""Of a large file: who has its first blocks most likely has the others, and any datanode can get them."""
_EXTENTS_LOOKED_AT: Final = 256
"""Of a file that was written here and there: the event loop waits for each."""
_READERS_AT_HOME: Final = 4
"""Readers in a second that one datanode has to itself: one streams to a few at the network's speed."""
_FILES_REMEMBERED: Final = 10_000


class Popularity:
    """Which files have many readers at the moment. Remembers as many files as were asked for last."""

    def __init__(self) -> None:
        self._asked: OrderedDict[InodeId, tuple[int, int]] = OrderedDict()

    def ask(self, ino: InodeId, now_s: float) -> bool:
        """Note one more reader; whether there are several in this second."""
        second, count = self._asked.pop(ino, (0, 0))
        count = count + 1 if second == int(now_s) else 1
        self._asked[ino] = int(now_s), count
        if len(self._asked) > _FILES_REMEMBERED:
            self._asked.popitem(last=False)
        return count > _READERS_AT_HOME


class Readers:
    """The files that somebody reads: they are kept without a name, too.

    Who was sent to a datanode comes there a moment later, and the file may have been replaced by then: without this he
    would be told that there is none, under a name that has always had one.
    """

    def __init__(
        self, is_open: Container[InodeId], keep_s: Callable[[], float], monotonic: Callable[[], float]
    ) -> None:
        """`is_open`: the files that programs have open. `keep_s`: how long a reader may take to come."""
        self._is_open = is_open
        self._keep_s = keep_s
        self._monotonic = monotonic
        self._sent: OrderedDict[InodeId, float] = OrderedDict()

    def sent(self, ino: InodeId) -> None:
        """One more is on his way."""
        self._sent.pop(ino, None)
        self._sent[ino] = self._monotonic()
        if len(self._sent) > _FILES_REMEMBERED:
            self._sent.popitem(last=False)

    def __contains__(self, ino: object) -> bool:
        """For any thread."""
        sent_s = self._sent.get(ino)  # type: ignore[call-overload]
        return (sent_s is not None and self._monotonic() - sent_s < self._keep_s()) or ino in self._is_open


def choose_source(
    txn: ReadTxn, attr: Attr, alive: Sequence[Datanode], reader_host: str, popular: bool, chance: Random
) -> Datanode:
    """A live datanode that has the file's blocks; of these, one on the reader's own host if there is one.

    Readers of the same file go to the same datanode, the first holder of its first block, where it is most
    likely cached; those of a popular file to all that have it. Raises NotEnoughDatanodes where none is alive.
    """
    if not alive:
        raise NotEnoughDatanodes("no datanode is alive")
    best = list(alive)
    home: NodeId | None = None
    chunks = islice(records.scan_chunks(txn, attr.ino), _CHUNKS_LOOKED_AT)
    for extent in islice((extent for _, chunk in chunks for extent in chunk), _EXTENTS_LOOKED_AT):
        record = records.used_block(txn, extent.block)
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
