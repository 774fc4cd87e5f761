"""Gives up copies that are too many, once those who are to keep the block have proved that they have it.

All who are said to have a block prove a range of it that nobody could foresee. A copy goes only where its own datanode
gives the same proof as enough others: so no good copy goes for one that is not there, however many datanodes say that
they have it. Whoever gives none, or another one, has his whole copy read and compared with the block's checksum; what
is not there, or not right, is struck as any damaged copy is. A wrong copy that passes its datanode's checks would be
reported again, and be in the way of a right one: it is deleted where another one was just read, is right and stays.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from random import Random
from typing import Final, NamedTuple

from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.blocks.confirming import Ask
from dfslib.namenode.membership.orders import Orders
from dfslib.namenode.metadata.engine import MetadataEngine
from dfslib.namenode.namespace import holders
from dfslib.namenode.namespace.records import BlockRecord
from dfslib.namenode.repair.looking import Finding, settle
from dfslib.runtime.logs import event
from dfslib.security.proofs import NONCE_BYTES
from dfslib.wire.proofs import RANGE_BYTES, RANGES_MAX
from dfslib.wire.reads import BlockRange

log = logging.getLogger("dfs.repair")

_WAITING_MAX: Final = 5000
"""What is not taken now is found again."""
_REST: Final = 1
"""Times the time that a batch took, before the next one: disks have half of their time for others at least."""
_REST_OF_SILENT_S: Final = 30.0
_AGAIN_S: Final = 60.0
"""Until a block is asked for again of which nothing could go."""
_EXAMINED_MAX: Final = 100
"""Copies that are read in one round, one after the other. Those of one block are not parted."""
_EXAMINED_BYTES: Final = 256 << 20

HasBlock = Callable[[str, BlockId, int, int], Awaitable[bool | None]]
"""As transfer.proofs.has_block."""


class Verdict(NamedTuple):
    """Who has proved that he has a block, whose copies may go, and who is doubted."""

    shown: frozenset[NodeId]
    dropped: tuple[NodeId, ...]
    doubted: tuple[NodeId, ...]


def judge(proofs: Mapping[NodeId, str], dropped: Collection[NodeId], wanted: int) -> Verdict:
    """`proofs`: by those who were asked, empty where there is none. `dropped`: whose copies are to go, if that leaves
    `wanted`. Where proofs differ nobody knows whose is right, and nothing goes."""
    shown = frozenset(node for node, proof in proofs.items() if proof)
    if len({proofs[node] for node in shown}) > 1:
        return Verdict(frozenset(), (), tuple(proofs))
    spare = max(0, len(shown) - max(1, wanted))
    going = tuple(node for node in dropped if node in shown)[:spare]
    return Verdict(shown, going, tuple(node for node in proofs if node not in shown))


class Surplus:
    def __init__(
        self,
        engine: MetadataEngine,
        orders: Orders,
        urls: Callable[[], Mapping[NodeId, str]],
        ask: Ask,
        has_block: HasBlock,
        monotonic: Callable[[], float],
        chance: Random,
        *,
        on_bad: Callable[[NodeId, BlockId], Awaitable[None]],
    ) -> None:
        """`urls`: of the datanodes that are alive. `on_bad` is told of copies that are not there, or not right."""
        self._engine = engine
        self._orders = orders
        self._urls = urls
        self._ask = ask
        self._has_block = has_block
        self._monotonic = monotonic
        self._chance = chance
        self._on_bad = on_bad
        self._waiting: dict[BlockId, Finding] = {}
        self._is_deciding = False
        self._overflow_s = float("-inf")
        """When a finding was last turned away. A later round finds it again."""
        self._silent_until_s: dict[NodeId, float] = {}
        self._rests_until_s: dict[BlockId, float] = {}

    @property
    def is_busy(self) -> bool:
        """Whether surplus replicas are waiting to be verified or dropped."""
        return self._is_deciding or bool(self._waiting) or self._monotonic() - self._overflow_s < 2 * _AGAIN_S

    def take(self, finding: Finding) -> None:
        """Have it proved that a block has copies to spare."""
        if len(self._waiting) >= _WAITING_MAX:
            self._overflow_s = self._monotonic()
        elif finding.block not in self._rests_until_s:
            self._waiting[finding.block] = finding

    async def run_once(self) -> None:
        """Decide on all that waits."""
        now_s = self._monotonic()
        self._rests_until_s = {block: until_s for block, until_s in self._rests_until_s.items() if until_s > now_s}
        while self._waiting:
            began_s = self._monotonic()
            self._is_deciding = True
            try:
                await self._decide([self._waiting.pop(block) for block in list(self._waiting)[:RANGES_MAX]])
            finally:
                self._is_deciding = False
            await asyncio.sleep(_REST * (self._monotonic() - began_s))

    async def _decide(self, findings: Sequence[Finding]) -> None:
        proofs = await self._prove(findings)
        proved: list[Finding] = []
        doubted: list[tuple[Finding, Sequence[NodeId]]] = []
        for finding, given in zip(findings, proofs, strict=True):
            verdict = judge(given, finding.dropped, finding.wanted)
            if verdict.dropped:
                # Holders that were dead stay for the next round: one may have come back and reported meanwhile, and
                # nothing would tell of its copy again.
                nodes = tuple(node for node in finding.record.nodes if node not in verdict.dropped)
                is_settled = finding.is_settled and nodes == finding.nodes
                proved.append(
                    finding._replace(nodes=nodes, dropped=verdict.dropped, shown=verdict.shown, is_settled=is_settled)
                )
            else:
                self._rests_until_s[finding.block] = self._monotonic() + _AGAIN_S
            if verdict.doubted:
                doubted.append((finding, verdict.doubted))
        if proved:
            alive = frozenset(self._urls())
            for drop in await self._engine.transact(partial(settle, proved, alive)):
                self._orders.delete([drop.block], [drop.node])
        await self._examine_some(doubted)

    async def _prove(self, findings: Sequence[Finding]) -> list[dict[NodeId, str]]:
        """What each of those that are said to have a block, and are there, proves of it."""
        nonce, urls = self._chance.randbytes(NONCE_BYTES), self._urls()
        ranges = [self._some_of(finding) for finding in findings]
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

    def _some_of(self, finding: Finding) -> BlockRange:
        size = finding.record.size
        length = min(size, RANGE_BYTES)
        start = self._chance.randrange(size - length + 1)
        return BlockRange(finding.block, start, start + length)

    def _is_silent(self, node: NodeId) -> bool:
        return self._silent_until_s.get(node, 0.0) > self._monotonic()

    async def _ask_one(self, node: NodeId, url: str, nonce: bytes, ranges: Sequence[BlockRange]) -> list[str]:
        answer = await self._ask(url, nonce, ranges)
        if answer is None:
            self._silent_until_s[node] = self._monotonic() + _REST_OF_SILENT_S
            log.warning(event("datanode does not prove that it has its blocks", node=node, url=url))
            return [""] * len(ranges)
        return answer

    async def _examine_some(self, doubted: Sequence[tuple[Finding, Sequence[NodeId]]]) -> None:
        left, left_bytes = _EXAMINED_MAX, _EXAMINED_BYTES
        for finding, nodes in doubted:
            if left > 0 and left_bytes > 0:
                await self._examine(finding.block, finding.record, nodes)
            else:
                self._rests_until_s.pop(finding.block, None)  # its turn comes with the next round
            left, left_bytes = left - len(nodes), left_bytes - len(nodes) * finding.record.size

    async def _examine(self, block: BlockId, record: BlockRecord, nodes: Sequence[NodeId]) -> None:
        """Read whole copies: who gave no proof, or another one than others, may have none."""
        is_right: dict[NodeId, bool | None] = {}
        for node in nodes:
            if (url := self._urls().get(node)) is not None:
                is_right[node] = await self._has_block(url, block, record.size, record.crc32c)
        for node in is_right:
            if is_right[node] is False and self._is_holder(node, block):
                log.warning(event("datanode lacks what it has told of", node=node, block=format_block(block)))
                await self._on_bad(node, block)
                if any(is_right[other] and self._is_holder(other, block) for other in is_right):
                    self._orders.delete([block], [node])  # else it may be the best copy that there is
                self._rests_until_s.pop(block, None)  # the others' copies may be looked at anew

    def _is_holder(self, node: NodeId, block: BlockId) -> bool:
        """As the metadata says now: since the block was looked at, the datanode may have been told to delete it."""
        return self._engine.read(lambda txn: holders.is_holder(txn, node, block))
