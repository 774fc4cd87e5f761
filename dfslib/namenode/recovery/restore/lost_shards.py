"""Recovers shards that datanodes report and the restored metadata lacks.

Metadata from before a block was encoded still refers to that block, whose replicas have been deleted since. Each
shard's footer describes its whole stripe, so the stripe is recorded again and the files are pointed at it. A block
that the metadata does not know is recovered first (moved_blocks.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from dfslib.model import BlockId, BlockRef, NodeId
from dfslib.namenode.blocks.moving import move_to_shards
from dfslib.namenode.recovery.restore.moved_blocks import recover_blocks
from dfslib.tree import extents, records, stripes
from dfslib.tree.fsck.lost_found import FoundBlock, adopt
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.stripes import Stripe, find_label

GATHER_S: Final = 30.0
"""How long too few shards of a stripe wait for the other datanodes' reports, before each is recovered by itself."""


class FoundStripe(NamedTuple):
    """The shards of a stripe that have been found, by index, and the monotonic time when the first was."""

    stripe: Stripe
    shards: dict[int, FoundBlock]
    since_s: float

    @property
    def is_decodable(self) -> bool:
        return len(self.shards) >= self.stripe.data


def stripe_of(found: FoundBlock) -> Stripe | None:
    """Return the stripe of a found block, or None if it is not an intact shard."""
    ref = found.ref
    if (stripe := find_label(ref.block, found.origins)) is None:
        return None
    index = stripe.shards.index(ref.block)
    return stripe if (ref.size, ref.crc32c) == (stripe.size_of(index), stripe.sums[index]) else None


def is_source_readable(txn: ReadTxn, stripe: Stripe, urls: Callable[[Sequence[NodeId]], list[str]]) -> bool:
    """Return whether the encoded block seems to have a replica. Its shards may then be left from a failed attempt."""
    source = records.find_block(txn, stripe.source)
    return source is not None and source.live > 0 and bool(urls(source.nodes))


def is_needed(txn: ReadTxn, stripe: Stripe) -> bool:
    """Return whether the metadata has the stripe, or files that use its source."""
    source = records.find_block(txn, stripe.source)
    return stripes.find_stripe(txn, stripe.id) is not None or (source is not None and source.live > 0)


def _is_complete(txn: ReadTxn, found: FoundStripe) -> bool:
    """Return whether to record the whole stripe. Data shards that were recovered by themselves count too."""
    stripe = found.stripe
    known = {at: record for at, shard in enumerate(stripe.shards) if (record := records.find_block(txn, shard))}
    if not known:
        return found.is_decodable
    if any((one.stripe, one.size, one.crc32c) != (0, stripe.size_of(at), stripe.sums[at]) for at, one in known.items()):
        return False
    stored = found.shards.keys() | {at for at, record in known.items() if record.nodes}
    return len(stored) >= stripe.data and not stored.issuperset(range(stripe.data))


def recover(txn: Txn, found: FoundStripe, lost: Collection[BlockId], now_ns: int) -> int:
    """Record the shards of a stripe whose source cannot be read, and return how many blocks went to /lost+found.

    `lost` are the unreadable blocks from which that source was packed or compacted.
    """
    stripe, source = found.stripe, records.find_block(txn, found.stripe.source)
    if stripes.find_stripe(txn, stripe.id) is not None:
        return sum(adopt(txn, one, now_ns) for one in found.shards.values())  # only adds holders
    if source is not None and (source.size, source.crc32c) != (stripe.size, stripe.crc32c):
        return _adopt_data(txn, found, lost, now_ns)
    if _is_complete(txn, found):
        whole = BlockRef(stripe.source, stripe.size, stripe.crc32c, ())
        origins = next(iter(found.shards.values())).origins
        count = recover_blocks([FoundBlock(whole, origins)], lost, now_ns, txn)
        holders = [found.shards[at].ref.nodes if at in found.shards else () for at in range(len(stripe.shards))]
        stripes.add_stripe(txn, stripe, holders)
        move_to_shards(txn, stripe, range(stripe.data))
        return count
    if source is None:
        return _adopt_data(txn, found, lost, now_ns)
    data = [index for index in found.shards if index < stripe.data]
    for index in data:
        extents.add_block(txn, found.shards[index].ref)
        adopt(txn, found.shards[index], now_ns)  # only adds holders
    move_to_shards(txn, stripe, data)
    return 0


def _adopt_data(txn: Txn, found: FoundStripe, lost: Collection[BlockId], now_ns: int) -> int:
    """Recover the data shards as ordinary blocks."""
    data = [one for index, one in found.shards.items() if index < found.stripe.data]
    return recover_blocks(data, lost, now_ns, txn)
