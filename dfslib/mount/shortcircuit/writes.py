"""New blocks by way of a datanode of this host: their bytes are handed over as memory, and not sent."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from functools import partial
from typing import Final

from dfslib.errors import DfsError, Unavailable
from dfslib.model import NodeId
from dfslib.mount.shortcircuit.local_datanodes import Neighbours
from dfslib.runtime.linux_calls import memfd_create
from dfslib.vfs.filesystem import Buffer
from dfslib.wire import local
from dfslib.wire.messages import GrantedBody
from dfslib.wire.session import Grant

_PIECES_MAX: Final = 1024
"""Of one writev(2)."""
_KEPT_S: Final = 1.0
"""Memory is used again by who writes on: to get it anew takes as long as to fill it."""
_SETTLED_S: Final = 20.0
"""Longer than a datanode waits for another one."""


class LocalWrites:
    def __init__(self, neighbours: Neighbours) -> None:
        self._neighbours = neighbours
        self._spare: dict[int, asyncio.TimerHandle] = {}
        """Descriptors of memory that nobody reads any more, each with its end."""

    def near(self) -> list[NodeId]:
        """All that are here."""
        return self._neighbours.usable()

    def nearest(self, grant: Grant) -> NodeId | None:
        """One of the datanodes that are to have the block that is here."""
        return self._neighbours.nearest([target.node for target in grant.targets])

    async def put(self, node: NodeId, grant: Grant, pieces: Sequence[Buffer], *, sync: bool) -> GrantedBody:
        """As BlockClient.put_granted, with what is `nearest`. Who cancels this has to wait: the datanode goes on, and a
        block that is given up before it is stored would stay."""
        memory, is_free = self._take(), False
        filling = asyncio.ensure_future(asyncio.to_thread(_fill, memory, pieces))
        try:
            await asyncio.shield(filling)
            if self._neighbours.nearest([node]) is None:
                raise Unavailable("the datanode of this host has gone")
            answer: asyncio.Future[GrantedBody] = asyncio.get_running_loop().create_future()
            question = partial(local.Put, grant=grant, size=sum(map(len, pieces)), sync=sync)
            self._neighbours.put(node, question, memory, partial(_tell, answer))
            try:
                granted = await asyncio.shield(answer)
            except asyncio.CancelledError:
                done, _ = await asyncio.wait([answer], timeout=_SETTLED_S)
                for one in done:
                    one.exception()  # nobody waits for it any more
                raise
            is_free = True
            return granted
        finally:
            if is_free:
                self._spare[memory] = asyncio.get_running_loop().call_later(_KEPT_S, self._end, memory)
            elif filling.done():  # the datanode may still read it
                os.close(memory)
            else:  # the thread goes on, and would write into whatever has the descriptor's number next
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
    """From its beginning on."""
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
        filling.exception()  # nobody waits for it any more
    os.close(memory)


def _tell(answer: asyncio.Future[GrantedBody], said: GrantedBody | DfsError) -> None:
    if answer.done():
        return  # nobody waits any more
    if isinstance(said, DfsError):
        answer.set_exception(said)
    else:
        answer.set_result(said)
