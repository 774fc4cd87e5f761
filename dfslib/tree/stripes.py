"""The records of erasure-coded stripes.

Encoding moves a block's bytes into data shards. These are ordinary blocks that extents refer to, so readers need not
know about stripes. While a shard belongs to a stripe it needs one replica, even if no file uses it, because the other
shards are rebuilt from it. A stripe ends when none of its data is in use, or when that data has replicas again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.model import BlockId, NodeId
from dfslib.tree import holders, keys, records
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn, Txn, prefix_end
from dfslib.wire.stripes import LocatedStripe, Stripe


class StripeRecord(msgspec.Struct, frozen=True, array_like=True):
    """A stripe. Once `is_decoding` is set, its data shards need the replicas that their files ask for."""

    stripe: Stripe
    is_decoding: bool = False


_decode = msgspec.msgpack.Decoder(StripeRecord).decode


class Shards(NamedTuple):
    """A stripe with the records of its shards, in order."""

    stripe: Stripe
    is_decoding: bool
    records: list[BlockRecord]

    @property
    def live(self) -> int:
        return sum(record.live for record in self.records)

    def items(self) -> Iterator[tuple[BlockId, BlockRecord]]:
        return zip(self.stripe.shards, self.records, strict=True)

    def located(self, urls: Mapping[NodeId, str]) -> LocatedStripe:
        """Return the stripe with each shard's holders among the datanodes that have `urls`."""
        return LocatedStripe(self.stripe, [[urls[node] for node in one.nodes if node in urls] for one in self.records])

    def count_on(self, nodes: Collection[NodeId]) -> int:
        """Return how many shards have a replica on one of `nodes`."""
        return sum(any(node in nodes for node in record.nodes) for record in self.records)

    def is_readable_from(self, nodes: Collection[NodeId]) -> bool:
        """Return whether `nodes` hold enough shards to compute all others."""
        return self.count_on(nodes) >= self.stripe.data


def find_stripe(txn: ReadTxn, stripe_id: int) -> StripeRecord | None:
    data = txn.get(keys.stripe(stripe_id))
    return None if data is None else _decode(data)


def get_stripe(txn: ReadTxn, stripe_id: int) -> StripeRecord:
    """Return the stripe that a block record names. Raises DamagedMetadata if it is missing."""
    if (found := find_stripe(txn, stripe_id)) is None:
        raise DamagedMetadata(f"a shard belongs to stripe {stripe_id:016x}, whose record is missing")
    return found


def scan_stripes(txn: ReadTxn) -> Iterator[StripeRecord]:
    for _, value in txn.scan(keys.STRIPES, prefix_end(keys.STRIPES)):
        yield _decode(value)


def get_shards(txn: ReadTxn, stripe_id: int) -> Shards:
    """Return a stripe with its shards. Raises DamagedMetadata if a record is missing."""
    found = get_stripe(txn, stripe_id)
    return Shards(found.stripe, found.is_decoding, [records.used_block(txn, one) for one in found.stripe.shards])


def shards_of(txn: ReadTxn, record: BlockRecord | None) -> Shards | None:
    """Return the stripe of the block with this record, or None if it is not a shard."""
    return get_shards(txn, record.stripe) if record is not None and record.stripe else None


def add_stripe(txn: Txn, stripe: Stripe, nodes: list[tuple[NodeId, ...]]) -> None:
    """Record a new stripe, given each shard's holders. Its data shards count as garbage until extents refer to them.

    After a restore, some shards may be ordinary blocks already. They keep their holders and their files.
    """
    txn.put(keys.stripe(stripe.id), records.encode(StripeRecord(stripe)))
    for index, shard in enumerate(stripe.shards):
        record = BlockRecord(stripe.size_of(index), stripe.sums[index], 0, nodes[index], stripe=stripe.id)
        if (old := records.find_block(txn, shard)) is not None:
            record = replace(record, live=old.live, nodes=tuple(dict.fromkeys((*old.nodes, *record.nodes))))
            if old.is_sparse:
                txn.delete(keys.sparse(shard))
        holders.change_block(txn, shard, old, record)
        holders.queue_for_repair(txn, shard, record)
        if index < stripe.data and not record.live:
            records.put_state(txn, keys.garbage(shard))


def begin_decoding(txn: Txn, shards: Shards) -> None:
    """Make repair replicate a stripe's data shards. This is never undone, so no replica is dropped for the stripe."""
    txn.put(keys.stripe(shards.stripe.id), records.encode(StripeRecord(shards.stripe, is_decoding=True)))
    for shard, record in shards.items():
        holders.queue_for_repair(txn, shard, record)


def dissolve(txn: Txn, shards: Shards) -> None:
    """Delete a stripe and make its shards ordinary blocks. Parity and unused data become garbage."""
    txn.delete(keys.stripe(shards.stripe.id))
    for shard, record in shards.items():
        plain = replace(record, stripe=0)
        holders.change_block(txn, shard, record, plain)
        holders.queue_for_repair(txn, shard, plain)
        if not plain.live:
            records.put_state(txn, keys.garbage(shard))
        elif plain.is_sparse:
            records.put_state(txn, keys.sparse(shard))


def collect_shard(txn: Txn, shard: BlockId, record: BlockRecord) -> list[tuple[BlockId, BlockRecord]]:
    """Take an unused shard off the garbage list. If it was the stripe's last, delete all shards and return them."""
    txn.delete(keys.garbage(shard))
    shards = get_shards(txn, record.stripe)
    if shards.live or any(txn.get(keys.garbage(one)) is not None for one in shards.stripe.shards):
        return []
    txn.delete(keys.stripe(record.stripe))
    for one, its_record in shards.items():
        holders.delete_block(txn, one, its_record)
    return list(shards.items())
