"""Has datanodes prove that they have a new block, before what it is a copy of is given up: bytes that are moved to it
leave older blocks, or the metadata, for good."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from random import Random

from msgspec.structs import replace

from dfslib.errors import NotEnoughDatanodes
from dfslib.model import BlockRef, NodeId, format_block
from dfslib.runtime.logs import event
from dfslib.security.proofs import NONCE_BYTES, proof_of
from dfslib.wire.proofs import RANGE_BYTES
from dfslib.wire.reads import BlockRange

log = logging.getLogger("dfs.blocks")

Ask = Callable[[str, bytes, Sequence[BlockRange]], Awaitable[list[str] | None]]
"""As transfer.proofs.ask_for_proofs, with a session."""


class Confirming:
    def __init__(
        self,
        ask: Ask,
        url: Callable[[NodeId], str | None],
        required: Callable[[int], int],
        chance: Random,
        *,
        on_doubt: Callable[[NodeId], None],
    ) -> None:
        """`required`: copies that a write with so many needs. `on_doubt` is told of datanodes whose proof
        fails."""
        self._ask = ask
        self._url = url
        self._required = required
        self._chance = chance
        self._on_doubt = on_doubt

    async def confirm(self, ref: BlockRef, data: bytes, copies: int) -> BlockRef:
        """The block, with those datanodes that have it. Raises NotEnoughDatanodes."""
        nonce = self._chance.randbytes(NONCE_BYTES)
        length = min(len(data), RANGE_BYTES)
        start = self._chance.randrange(len(data) - length + 1)
        wanted = proof_of(nonce, memoryview(data)[start : start + length])
        some = BlockRange(ref.block, start, start + length)
        proofs = await asyncio.gather(*(self._proof(node, nonce, some) for node in ref.nodes))
        shown = tuple(node for node, proof in zip(ref.nodes, proofs, strict=True) if proof == wanted)
        for node in ref.nodes:
            if node not in shown:
                log.warning(event("datanode does not prove a new block", node=node, block=format_block(ref.block)))
                self._on_doubt(node)
        if len(shown) < (required := self._required(copies)):
            raise NotEnoughDatanodes(f"{len(shown)} datanodes have shown that they have the block, it needs {required}")
        return replace(ref, nodes=shown)

    async def _proof(self, node: NodeId, nonce: bytes, some: BlockRange) -> str:
        url = self._url(node)
        proofs = await self._ask(url, nonce, [some]) if url is not None else None
        return proofs[0] if proofs else ""
