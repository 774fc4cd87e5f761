"""Drops surplus replicas, once the remaining holders have proved that they have the block.

Every listed holder returns a proof over an unpredictable range. A replica is dropped only if its own proof matches
those of enough others, so a good replica is never dropped for a missing one, however many datanodes claim to have it.
If a proof is absent or differs, the whole replica is read and compared with the block's checksum, and a missing or
wrong one is removed from the metadata like any damaged replica. A wrong replica that passes its datanode's own checks
would be reported again and block a good one, so it is deleted if another replica was just verified and stays.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair.findings import Finding, settle
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.runtime.logs import event
from dfslib.security.proofs import NONCE_BYTES
from dfslib.transfer.proofs import ask_for_proofs, has_block
from dfslib.tree import holders
from dfslib.tree.records import BlockRecord
from dfslib.wire.proofs import RANGE_BYTES, RANGES_MAX
from dfslib.wire.reads import BlockRange

log = logging.getLogger("dfs.repair")

_REST: Final = 1
"""The pause after a batch, as a multiple of its duration. It leaves the disks at least half of their time."""
_SILENT_BACKOFF_S: Final = 30.0
_EXAMINED_MAX: Final = 100
"""The most replicas read in full per round, one at a time. A block's replicas are all read in the same round."""
_EXAMINED_BYTES: Final = 256 << 20


class Verdict(NamedTuple):
    """The result of comparing the proofs that a block's holders have sent.

    `shown` are the holders that proved they have the block, `dropped` those that may delete it, and `doubted` those
    whose proof was absent or differed.
    """

    shown: frozenset[NodeId]
    dropped: tuple[NodeId, ...]
    doubted: tuple[NodeId, ...]


def judge(proofs: Mapping[NodeId, str], dropped: Collection[NodeId], wanted: int) -> Verdict:
    """Decide which of the replicas in `dropped` may be deleted while `wanted` proved ones remain.

    `proofs` has each holder's proof, or "" if it gave none. If proofs differ, it is unknown which is right, so nothing
    is dropped.
    """
    shown = frozenset(node for node, proof in proofs.items() if proof)
    if len({proofs[node] for node in shown}) > 1:
        return Verdict(frozenset(), (), tuple(proofs))
    spare = max(0, len(shown) - max(1, wanted))
    going = tuple(node for node in dropped if node in shown)[:spare]
    return Verdict(shown, going, tuple(node for node in proofs if node not in shown))


class Surplus:
    def __init__(self, context: BlockContext, repair: Repair) -> None:
        self._context = context
        self._engine = context.engine
        self._orders = context.orders
        self._monotonic = context.clock.monotonic_s
        self._chance = context.chance
        self._repair = repair
        self._queue = repair.scanner.surplus
        self._silent_until_s: dict[NodeId, float] = {}

    async def run_once(self) -> None:
        """Verify all queued blocks, and drop their surplus replicas."""
        queue = self._queue
        queue.resume_due()
        while queue.waiting:
            began_s = self._monotonic()
            queue.is_deciding = True
            try:
                await self._decide([queue.waiting.pop(block) for block in list(queue.waiting)[:RANGES_MAX]])
            finally:
                queue.is_deciding = False
            await asyncio.sleep(_REST * (self._monotonic() - began_s))

    def _urls(self) -> dict[NodeId, str]:
        return {node.id: node.url for node in self._context.registry.alive(self._monotonic())}

    async def _decide(self, findings: Sequence[Finding]) -> None:
        proofs = await self._prove(findings)
        proved: list[Finding] = []
        doubted: list[tuple[Finding, Sequence[NodeId]]] = []
        for finding, given in zip(findings, proofs, strict=True):
            verdict = judge(given, finding.dropped, finding.wanted)
            if verdict.dropped:
                # Dead holders stay until the next round. One may have returned and sent its report meanwhile, and
                # nothing would report its replica again.
                nodes = tuple(node for node in finding.record.nodes if node not in verdict.dropped)
                is_settled = finding.is_settled and nodes == finding.nodes
                proved.append(
                    finding._replace(nodes=nodes, dropped=verdict.dropped, shown=verdict.shown, is_settled=is_settled)
                )
            else:
                self._queue.postpone(finding.block)
            if verdict.doubted:
                doubted.append((finding, verdict.doubted))
        if proved:
            alive = frozenset(self._urls())
            for drop in await self._engine.transact(partial(settle, proved, alive)):
                self._orders.delete([drop.block], [drop.node])
        await self._examine_some(doubted)

    async def _prove(self, findings: Sequence[Finding]) -> list[dict[NodeId, str]]:
        """Collect each block's proofs from its live holders. A holder that gives none maps to the empty string."""
        nonce, urls = self._chance.randbytes(NONCE_BYTES), self._urls()
        ranges = [self._random_range(finding) for finding in findings]
        proofs = [{node: "" for node in finding.record.nodes if node in urls} for finding in findings]
        asked: dict[NodeId, list[int]] = {}
        for number, nodes in enumerate(proofs):
            for node in nodes:
                if not self._is_silent(node):
                    asked.setdefault(node, []).append(number)
        answers = await asyncio.gather(
            *(self._ask_one(node, urls[node], nonce, [ranges[n] for n in numbers]) for node, numbers in asked.items())
        )
        for (node, numbers), answer in zip(asked.items(), answers, strict=True):
            for number, proof in zip(numbers, answer, strict=True):
                proofs[number][node] = proof
        return proofs

    def _random_range(self, finding: Finding) -> BlockRange:
        size = finding.record.size
        length = min(size, RANGE_BYTES)
        start = self._chance.randrange(size - length + 1)
        return BlockRange(finding.block, start, start + length)

    def _is_silent(self, node: NodeId) -> bool:
        return self._silent_until_s.get(node, 0.0) > self._monotonic()

    async def _ask_one(self, node: NodeId, url: str, nonce: bytes, ranges: Sequence[BlockRange]) -> list[str]:
        answer = await ask_for_proofs(self._context.session, url, nonce, ranges)
        if answer is None:
            self._silent_until_s[node] = self._monotonic() + _SILENT_BACKOFF_S
            log.warning(event("datanode returned no proofs for its blocks", node=node, url=url))
            return [""] * len(ranges)
        return answer

    async def _examine_some(self, doubted: Sequence[tuple[Finding, Sequence[NodeId]]]) -> None:
        left, left_bytes = _EXAMINED_MAX, _EXAMINED_BYTES
        for finding, nodes in doubted:
            if left > 0 and left_bytes > 0:
                await self._examine(finding.block, finding.record, nodes)
            else:
                self._queue.resume(finding.block)  # examined in the next round
            left, left_bytes = left - len(nodes), left_bytes - len(nodes) * finding.record.size

    async def _examine(self, block: BlockId, record: BlockRecord, nodes: Sequence[NodeId]) -> None:
        """Verify in full the replicas whose proof was absent or different, and remove the missing or corrupt ones."""
        is_right: dict[NodeId, bool | None] = {}
        for node in nodes:
            if (url := self._urls().get(node)) is not None:
                is_right[node] = await has_block(self._context.session, url, block, record.size, record.crc32c)
        for node in is_right:
            if is_right[node] is False and self._is_holder(node, block):
                log.warning(event("reported replica is missing or corrupt", node=node, block=format_block(block)))
                await self._repair.lacks(node, block)
                if any(is_right[other] and self._is_holder(other, block) for other in is_right):
                    self._orders.delete([block], [node])  # only then: otherwise it may be the best replica left
                self._queue.resume(block)  # the other replicas may be examined again now

    def _is_holder(self, node: NodeId, block: BlockId) -> bool:
        """Return whether the metadata still lists `node` as a holder. Its replica may have been dropped meanwhile."""
        return self._engine.read(lambda txn: holders.is_holder(txn, node, block))
