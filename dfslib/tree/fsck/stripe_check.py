"""The part of check.py that compares stripes with the records of their shards."""

from __future__ import annotations

from collections.abc import Iterator

from dfslib.model import BlockId
from dfslib.tree import keys, records, stripes
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import ReadTxn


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
