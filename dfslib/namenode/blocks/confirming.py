"""Makes datanodes prove that they hold a new block before data is moved to it.

A move is final: it releases the older blocks, or deletes the bytes from the metadata.
"""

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
"""Requests proofs of blocks from a datanode: transfer.proofs.ask_for_proofs, bound to a session."""


class BlockConfirmer:
    def __init__(
        self,
        ask: Ask,
        url: Callable[[NodeId], str | None],
        required: Callable[[int], int],
        chance: Random,
        *,
        on_doubt: Callable[[NodeId], None],
    ) -> None:
        """Set up the check that datanodes hold a new block.

        `required` maps a replication factor to the replicas that a write needs. `on_doubt` is called for each datanode
        whose proof fails.
        """
        self._ask = ask
        self._url = url
        self._required = required
        self._chance = chance
        self._on_doubt = on_doubt

    async def confirm(self, ref: BlockRef, data: bytes, copies: int) -> BlockRef:
        """Return `ref` with only the datanodes that prove they hold `data`. Raises NotEnoughDatanodes if too few do."""
        nonce = self._chance.randbytes(NONCE_BYTES)
        length = min(len(data), RANGE_BYTES)
        start = self._chance.randrange(len(data) - length + 1)
        wanted = proof_of(nonce, memoryview(data)[start : start + length])
        some = BlockRange(ref.block, start, start + length)
        proofs = await asyncio.gather(*(self._proof(node, nonce, some) for node in ref.nodes))
        proved = tuple(node for node, proof in zip(ref.nodes, proofs, strict=True) if proof == wanted)
        for node in ref.nodes:
            if node not in proved:
                log.warning(event("datanode failed to prove a new block", node=node, block=format_block(ref.block)))
                self._on_doubt(node)
        if len(proved) < (required := self._required(copies)):
            raise NotEnoughDatanodes(
                f"only {len(proved)} datanodes proved that they hold the block; it needs {required}"
            )
        return replace(ref, nodes=proved)

    async def _proof(self, node: NodeId, nonce: bytes, some: BlockRange) -> str:
        url = self._url(node)
        proofs = await self._ask(url, nonce, [some]) if url is not None else None
        return proofs[0] if proofs else ""
