"""`/proofs`: prove to the namenode that blocks are stored here, before it deletes other replicas."""

from __future__ import annotations

import asyncio

from aiohttp import web

from dfslib.datanode.services import SERVICES, Services
from dfslib.datanode.store.block_store import BlockStore
from dfslib.errors import InputOutput, NotFound
from dfslib.security.proofs import proof_of
from dfslib.transfer.answers import answer_json
from dfslib.transfer.block_file import BadBlock
from dfslib.wire.proofs import ProofsBody, Wanted, parse_wanted
from dfslib.wire.reads import BlockRange


async def prove_blocks(request: web.Request) -> web.Response:
    """Respond with a proof of possession for each requested block range. A corrupt block is quarantined."""
    services = request.app[SERVICES]
    wanted = parse_wanted(request.rel_url.raw_query_string)
    proofs = await asyncio.get_running_loop().run_in_executor(services.pool, _prove, services, wanted)
    return answer_json(ProofsBody(proofs))


def _prove(services: Services, wanted: Wanted) -> list[str]:
    """Sync the requested blocks if needed, and compute a proof of possession for each range.

    Raises the errors of `VolumeSync.sync`.
    """
    store = services.store
    if not all(store.unsynced.is_synced(one.block) for one in wanted.ranges):
        services.sync.sync()  # a durable replica must not be deleted in favor of one that is only in memory
    return [_prove_one(store, wanted.nonce, one) for one in wanted.ranges]


def _prove_one(store: BlockStore, nonce: bytes, wanted: BlockRange) -> str:
    try:
        with store.opened(wanted.block) as block:
            return proof_of(nonce, block.read(wanted.start, wanted.end)) if wanted.end <= block.size else ""
    except (BadBlock, NotFound, InputOutput):
        return ""
