"""The datanodes of this host, and the files of blocks that they give to this mount over their unix sockets.

They are found by their ids (wire/local.py), whatever their addresses are. One that does not answer in time is left
alone for a while: whoever waits reads elsewhere.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

from dfslib.errors import DfsError, Unavailable
from dfslib.model import BlockId, NodeId
from dfslib.runtime import local_sockets
from dfslib.runtime.logs import event
from dfslib.wire import local
from dfslib.wire.messages import GrantedBody
from dfslib.wire.session import Node
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.datanodes")

_PATIENCE_S: Final = 0.5
"""For the answer of a process on the same host, which may have to wait for its disk."""
_COPY_S: Final = 600.0
"""For a copy of many blocks, for which no program waits."""

Given = Callable[[int | DfsError], None]
"""Is given the descriptor of a block's file, which is its own from then on, or why there is none."""
Stored = Callable[[GrantedBody | DfsError], None]
"""Is told what became of a new block."""
Withdrawal = Callable[[NodeId, BlockId | None], None]
"""Is told that a datanode's file of a block is not to be read any more; None: all of its files, since it is drained or
has gone."""


class Neighbours:
    def __init__(self, folders: Sequence[Path]) -> None:
        self._folders = folders
        self._listeners: list[Withdrawal] = []
        self._drained: set[NodeId] = set()
        self._known: dict[NodeId, str] = {}
        """All datanodes, with the passes for reading their blocks."""
        self._connections: dict[tuple[Path, str], _Connection] = {}
        self._here: dict[NodeId, _Connection] = {}

    def on_withdrawal(self, listener: Withdrawal) -> None:
        self._listeners.append(listener)

    def use(self, nodes: Sequence[Node]) -> None:
        """The datanodes that there are now, on any host."""
        self._known = {node.id: node.reading for node in nodes}
        self._drained = {node.id for node in nodes if node.drained}
        for node, connection in list(self._here.items()):
            if node not in self._known:
                connection.close()
            elif node in self._drained:  # the connection stays, for blocks that are on their way
                self._withdrawn(connection, None)
        self.look()

    def look(self) -> None:
        """Connect to those that are new here. Waits for nobody."""
        for folder in self._folders:
            for name in local_sockets.names(folder):
                if name in self._known and name not in self._here and (folder, name) not in self._connections:
                    try:
                        connected = local_sockets.connect(folder, name)
                    except OSError as error:
                        log.debug(event("datanode of this host not reached", folder=folder, node=name, reason=error))
                        continue
                    self._connections[folder, name] = _Connection(
                        connected, self._introduced, self._withdrawn, self._ended
                    )

    def nearest(self, holders: Sequence[NodeId]) -> NodeId | None:
        """One of them that is here, answers, and is not drained."""
        for node in holders if self._here else ():
            connection = self._here.get(node)
            if connection is not None and not connection.is_silent and node not in self._drained:
                return node
        return None

    def usable(self) -> list[NodeId]:
        """All that may be `nearest`."""
        return [node for node in self._here if self.nearest([node]) is not None]

    def ask(self, node: NodeId, block: BlockId, given: Given) -> None:
        """`given` is called later, and once."""
        self._here[node].ask(self._get(node, block), given)

    def copy(self, node: NodeId, blocks: Sequence[local.WholeBlock], given: Given) -> None:
        """As `ask`, for a file that has the bytes of these, one behind the other, and nothing else."""
        first, *behind = blocks
        self._here[node].ask(partial(self._get(node, first.block), plain=first.size, behind=behind), given, _COPY_S)

    def _get(self, node: NodeId, block: BlockId) -> partial[local.Get]:
        return partial(local.Get, block=block, reading=self._known[node])

    def put(self, node: NodeId, question: Callable[[int], local.Put], memory: int, stored: Stored) -> None:
        """Have a block stored that is in `memory`, a descriptor. `stored` is called later, and once, however long that
        takes. `question`: with the number that it is given."""
        self._here[node].put(question, memory, stored)

    def suspect(self, node: NodeId, block: BlockId, start: int, end: int) -> None:
        """Bytes of a block's file were not what its checksums say: the datanode is to see to it."""
        if (connection := self._here.get(node)) is not None:
            connection.send(local.Suspect(block, start, end, self._known[node]))

    def close(self) -> None:
        for connection in list(self._connections.values()):
            connection.close()

    def _introduced(self, connection: _Connection, node: NodeId) -> None:
        if node not in self._known or node in self._here:
            connection.close()
            return
        self._here[node] = connection
        log.info(event("reads blocks from the disk", node=node))

    def _withdrawn(self, connection: _Connection, block: BlockId | None) -> None:
        for node in [node for node, one in self._here.items() if one is connection]:
            for listener in self._listeners:
                listener(node, block)

    def _ended(self, connection: _Connection) -> None:
        self._withdrawn(connection, None)
        self._connections = {place: one for place, one in self._connections.items() if one is not connection}
        self._here = {node: one for node, one in self._here.items() if one is not connection}


class _Connection:
    def __init__(
        self,
        connected: socket.socket,
        introduced: Callable[[_Connection, NodeId], None],
        withdrawn: Callable[[_Connection, BlockId], None],
        ended: Callable[[_Connection], None],
    ) -> None:
        self._socket = connected
        self._introduced = introduced
        self._withdrawn = withdrawn
        self._ended = ended
        self._numbers = count(1)
        self._asked: dict[int, tuple[Given, asyncio.TimerHandle]] = {}
        self._stores: dict[int, Stored] = {}
        self.is_silent = False
        """It did not answer in time, and has said nothing since."""
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(connected, self._hear)

    def ask(self, question: Callable[[int], local.Get], given: Given, patience_s: float = _PATIENCE_S) -> None:
        number = next(self._numbers)
        is_silent = patience_s <= _PATIENCE_S
        self._asked[number] = given, self._loop.call_later(patience_s, self._give_up, number, is_silent)
        self.send(question(number))

    def _give_up(self, number: int, is_silent: bool) -> None:
        given, _ = self._asked.pop(number)
        self.is_silent = self.is_silent or is_silent
        given(Unavailable("the datanode of this host does not answer"))

    def put(self, question: Callable[[int], local.Put], memory: int, stored: Stored) -> None:
        number = next(self._numbers)
        self._stores[number] = stored
        self.send(question(number), memory)

    def send(self, message: local.FromMount, *descriptors: int) -> None:
        try:
            socket.send_fds(self._socket, [local.encode(message)], descriptors)
        except OSError:  # it has gone, or hears nothing
            self._loop.call_soon(self.close)

    def close(self) -> None:
        """Whoever waits is told so."""
        if self._socket.fileno() < 0:
            return
        self._loop.remove_reader(self._socket)
        self._socket.close()
        self._ended(self)
        asked, self._asked = self._asked, {}
        for given, timer in asked.values():
            timer.cancel()
            given(Unavailable("the datanode of this host has gone"))
        stores, self._stores = self._stores, {}
        for stored in stores.values():
            stored(Unavailable("the datanode of this host has gone"))

    def _hear(self) -> None:
        descriptors: list[int] = []
        try:
            packet, descriptors, flags, _ = socket.recv_fds(self._socket, local.PACKET_MAX, 1, socket.MSG_CMSG_CLOEXEC)
            if not packet or flags & socket.MSG_TRUNC:
                raise ConnectionError
            self.is_silent = False
            self._take(local.decode_from_datanode(packet), descriptors)
        except BlockingIOError:
            return
        except (OSError, ValueError, *UNDECODABLE):
            self.close()
        finally:
            for descriptor in descriptors:  # that nobody has taken
                os.close(descriptor)

    def _take(self, said: local.FromDatanode, descriptors: list[int]) -> None:
        if isinstance(said, local.Here):
            self._introduced(self, said.node)
            return
        if isinstance(said, local.Withdrawn):
            self._withdrawn(self, said.block)
            return
        if (stored := self._stores.pop(said.number, None)) is not None:
            if isinstance(said, local.Stored):
                stored(said.granted)
            else:
                stored(local.reason(said) if isinstance(said, local.Refused) else Unavailable("no answer to a block"))
            return
        given, timer = self._asked.pop(said.number, (None, None))
        if given is None or timer is None:
            return
        timer.cancel()
        if isinstance(said, local.Refused):
            given(local.reason(said))
        elif descriptors:
            given(descriptors.pop())
        else:  # this process has too many open files
            given(Unavailable("the descriptor did not arrive"))
