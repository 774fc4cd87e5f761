"""Writes new blocks through a local datanode, passing the data in shared memory and not over a socket."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from functools import partial
from typing import Final

from dfslib.errors import DfsError, Unavailable
from dfslib.model import Buffer, NodeId, Origin
from dfslib.peer.shortcircuit.local_datanodes import LocalDatanodes
from dfslib.runtime.linux_calls import memfd_create
from dfslib.wire import local
from dfslib.wire.messages import GrantedBody
from dfslib.wire.origins import encode_origins
from dfslib.wire.session import BlockGrant

_PIECES_MAX: Final = 1024
"""The most buffers in one writev(2)."""
_KEPT_S: Final = 1.0
"""How long to keep a memory file for the next write. Allocating one takes as long as filling it."""
_SETTLED_S: Final = 20.0
"""How long a cancelled write waits for its result. Longer than a datanode waits for another datanode."""


class LocalWrites:
    def __init__(self, neighbours: LocalDatanodes) -> None:
        self._datanodes = neighbours
        self._spare: dict[int, asyncio.TimerHandle] = {}
        """Descriptors of idle memory files, each with the timer that closes it."""

    def near(self) -> list[NodeId]:
        """Return the usable local datanodes."""
        return self._datanodes.usable()

    def nearest(self, grant: BlockGrant) -> NodeId | None:
        """Return a usable local datanode among the grant's targets, or None."""
        return self._datanodes.nearest([target.node for target in grant.targets])

    async def put(
        self, node: NodeId, grant: BlockGrant, pieces: Sequence[Buffer], origins: Sequence[Origin] = (), *, sync: bool
    ) -> GrantedBody:
        """Store a block through the local datanode `node`, like `BlockClient.put_granted`.

        Cancellation waits for the result: the datanode continues, and a block abandoned before it is stored would leak.
        """
        memory, is_free = self._take(), False
        filling = asyncio.ensure_future(asyncio.to_thread(_fill, memory, pieces))
        try:
            await asyncio.shield(filling)
            if self._datanodes.nearest([node]) is None:
                raise Unavailable("the local datanode disconnected")
            answer: asyncio.Future[GrantedBody] = asyncio.get_running_loop().create_future()
            request = partial(
                local.Put, grant=grant, size=sum(map(len, pieces)), sync=sync, origins=encode_origins(origins)
            )
            self._datanodes.put(node, request, memory, partial(_settle, answer))
            try:
                granted = await asyncio.shield(answer)
            except asyncio.CancelledError:
                done, _ = await asyncio.wait([answer], timeout=_SETTLED_S)
                for one in done:
                    one.exception()  # mark the exception as retrieved
                raise
            is_free = True
            return granted
        finally:
            if is_free:
                self._spare[memory] = asyncio.get_running_loop().call_later(_KEPT_S, self._end, memory)
            elif filling.done():  # the datanode may still read it
                os.close(memory)
            else:  # the thread is still writing, and must not hit another file that reuses the descriptor number
                filling.add_done_callback(partial(_close, memory))

    def _take(self) -> int:
        if not self._spare:
            return memfd_create("block")
        memory, timer = self._spare.popitem()
        timer.cancel()
        return memory

    def _end(self, memory: int) -> None:
        del self._spare[memory]
        os.close(memory)

    def close(self) -> None:
        for memory, timer in list(self._spare.items()):
            timer.cancel()
            self._end(memory)


def _fill(memory: int, pieces: Sequence[Buffer]) -> None:
    """Write `pieces` to the memory file, starting at offset 0."""
    position = 0
    for first in range(0, len(pieces), _PIECES_MAX):
        rest = [memoryview(piece) for piece in pieces[first : first + _PIECES_MAX]]
        while rest:
            written = os.pwritev(memory, rest, position)
            position += written
            while rest and written >= len(rest[0]):
                written -= len(rest.pop(0))
            if written:
                rest[0] = rest[0][written:]


def _close(memory: int, filling: asyncio.Future[None]) -> None:
    if not filling.cancelled():
        filling.exception()  # mark the exception as retrieved
    os.close(memory)


def _settle(answer: asyncio.Future[GrantedBody], reply: GrantedBody | DfsError) -> None:
    if answer.done():
        return  # the caller has stopped waiting
    if isinstance(reply, DfsError):
        answer.set_exception(reply)
    else:
        answer.set_result(reply)
