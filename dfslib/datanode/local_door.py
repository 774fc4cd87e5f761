"""The datanode's unix socket: mounts of its host are given the files of blocks, and read them themselves.

What is said is in wire/local.py. A descriptor cannot be taken back, and shows all of a block: it is for who shows the
pass for reading blocks, which a mount that is bound to a directory has not. What is deleted or in quarantine is not
given any more, and mounts are told of the quarantine.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
import os
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Final

from dfslib.datanode.services import Services
from dfslib.datanode.store.block_writer import NewBlock
from dfslib.datanode.store.plain_copy import plain_copy
from dfslib.datanode.web.relaying import relay_block
from dfslib.errors import AccessDenied, DfsError, IncompleteBody, InputOutput, InvalidArgument
from dfslib.model import BlockId
from dfslib.runtime.audit import audit
from dfslib.runtime.executor import Executor
from dfslib.runtime.linux_calls import F_GET_SEALS
from dfslib.runtime.local_sockets import listening, peer_user
from dfslib.runtime.logs import event, traceback_of
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.block_file import BadBlock
from dfslib.wire import local
from dfslib.wire.grants import require_targets
from dfslib.wire.messages import GrantedBody
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.datanode")

_GUESTS_MAX: Final = 256
"""Each has a descriptor of this process."""
_OF_ONE_USER: Final = _GUESTS_MAX // 2
"""Nobody keeps all others out."""
_PIECE_BYTES: Final = 1 << 20


class LocalDoor:
    """For the event loop of the datanode."""

    def __init__(self, services: Services, executor: Executor) -> None:
        self.services = services
        self._store = services.store
        self._loop = asyncio.get_running_loop()
        self.tasks = Tasks()
        self._guests: dict[Guest, int] = {}
        """With the user of each."""
        self._copies = executor.pool(1, "copies")
        """One at a time: a large one takes as long as the disk does."""

    @contextlib.asynccontextmanager
    async def open_in(self, folder: Path | None) -> AsyncIterator[None]:
        """Serve there. Without it mounts read over HTTP: where there can be no socket, that is told, and no error."""
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(self._copies)
            if folder is not None:
                try:
                    listener = stack.enter_context(listening(folder, self.services.node_id))
                except OSError as error:
                    log.info(event("no local socket", folder=folder, reason=error, reads="over HTTP"))
                else:
                    self._loop.add_reader(listener, self._accept, listener)
                    stack.push_async_callback(self.tasks.close)
                    stack.callback(self._close)
                    stack.callback(self._loop.remove_reader, listener)
            yield

    def _close(self) -> None:
        for guest in list(self._guests):
            guest.close()

    def _accept(self, listener: socket.socket) -> None:
        try:
            connection, _ = listener.accept()
        except OSError:  # who wanted to come has gone, or there are too many open files
            return
        user = peer_user(connection)
        if len(self._guests) >= _GUESTS_MAX or Counter(self._guests.values())[user] >= _OF_ONE_USER:
            log.debug(event("too many mounts at the local socket", user=user, reads="over HTTP"))
            connection.close()
            return
        guest = Guest(self, connection, user)
        self._guests[guest] = user
        guest.begin()

    def left(self, guest: Guest) -> None:
        self._guests.pop(guest, None)

    def withdraw(self, block: BlockId) -> None:
        """Tell the mounts that this block's file is not to be read any more. For any thread."""
        if self._guests:
            self._loop.call_soon_threadsafe(self._withdraw, block)

    def _withdraw(self, block: BlockId) -> None:
        for guest in list(self._guests):
            guest.withdraw(block)

    def require_access_token(self, shown: str) -> None:
        if not self.services.trust.may_read(shown):
            raise AccessDenied("this takes a pass for reading blocks")

    async def store(self, question: local.Put, descriptor: int) -> GrantedBody:
        """Raises as relaying.relay_block, and InvalidArgument."""
        require_targets(question.grant)
        if not _is_memory(descriptor):
            raise InvalidArgument("a block's bytes come in a memfd")
        sync = question.sync or self._store.unsynced.is_failing
        new = NewBlock(question.grant.block, sync=sync)
        return await relay_block(self.services, new, question.grant, _pieces(descriptor, question.size), question.size)

    def begin(self, question: local.Get | local.Suspect, is_wanted: Callable[[], bool]) -> asyncio.Future[int | None]:
        """As `_do`, in a thread."""
        is_long = isinstance(question, local.Get) and question.plain
        pool = self._copies if is_long else self.services.pool
        return self._loop.run_in_executor(pool, self._do, question, is_wanted)

    def _do(self, question: local.Get | local.Suspect, is_wanted: Callable[[], bool]) -> int | None:
        """The descriptor that was asked for. Waits for the disk. Raises NotFound, InputOutput, NoSpace,
        InvalidArgument, and Unavailable where it is not wanted any more."""
        if isinstance(question, local.Get):
            return self._descriptor(question, is_wanted)
        self._look(question)
        return None

    def _descriptor(self, question: local.Get, is_wanted: Callable[[], bool]) -> int:
        try:
            if question.plain:
                first = local.WholeBlock(question.block, question.plain)
                return plain_copy([first, *question.behind], self._store, is_wanted)
            with self._store.opened(question.block) as opened:
                return opened.descriptor()
        except BadBlock as error:
            raise InputOutput(str(error)) from error
        except OSError as error:
            raise InputOutput(f"no descriptor: {error}") from error

    def _look(self, suspect: local.Suspect) -> None:
        """A block that is bad is put into quarantine, and repaired."""
        with contextlib.suppress(DfsError, BadBlock), self._store.opened(suspect.block) as opened:
            opened.check(suspect.start, min(suspect.end, opened.size))


def _is_memory(descriptor: int) -> bool:
    """Reading anything else may take for ever. Only what can be sealed is a memfd (fcntl(2))."""
    try:
        return fcntl.fcntl(descriptor, F_GET_SEALS) >= 0
    except OSError:
        return False


async def _pieces(descriptor: int, size: int) -> AsyncIterator[bytes]:
    """Each byte is read once: what is stored has the checksums that are noted, whoever writes there meanwhile."""
    for position in range(0, size, _PIECE_BYTES):
        wanted = min(_PIECE_BYTES, size - position)
        piece = os.pread(descriptor, wanted, position)
        if len(piece) != wanted:
            raise IncompleteBody(f"the memfd has fewer than {size} bytes")
        yield piece


class Guest:
    """One connection. Is heard no further while as many of its questions are under way as it may have."""

    def __init__(self, door: LocalDoor, connection: socket.socket, user: int) -> None:
        self._door = door
        self._user = user
        self._connection = connection
        self._loop = asyncio.get_running_loop()
        self._under_way = 0
        self._has_asked = False
        """It has asked for a block with a valid pass, so it is notified of withdrawn ones."""

    def begin(self) -> None:
        self._connection.setblocking(False)
        self._send(local.encode(local.Here(self._door.services.node_id)))
        self._listen()

    def close(self) -> None:
        if self._is_here():
            self._loop.remove_reader(self._connection)
            self._connection.close()
            self._door.left(self)

    def withdraw(self, block: BlockId) -> None:
        if self._has_asked:
            self._send(local.encode(local.Withdrawn(block)))

    def _is_here(self) -> bool:
        return self._connection.fileno() >= 0

    def _listen(self) -> None:
        if self._is_here():
            self._loop.add_reader(self._connection, self._hear)

    def _hear(self) -> None:
        descriptors: list[int] = []
        try:
            packet, descriptors, flags, _ = socket.recv_fds(
                self._connection, local.PACKET_MAX, 1, socket.MSG_CMSG_CLOEXEC
            )
            if not packet or flags & socket.MSG_TRUNC:
                raise ConnectionError
            question = local.decode_from_mount(packet)
            if isinstance(question, local.Put):
                self._begin()
                self._door.tasks.spawn(self._store(question, descriptors.pop()), "local write")
            else:
                self._look_up(question)
        except BlockingIOError:
            return
        except (OSError, ValueError, IndexError, *UNDECODABLE):
            self.close()
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def _begin(self) -> None:
        self._under_way += 1
        if self._under_way == local.UNDER_WAY_MAX:
            self._loop.remove_reader(self._connection)

    def _end(self) -> None:
        if self._under_way == local.UNDER_WAY_MAX:
            self._listen()
        self._under_way -= 1

    async def _store(self, question: local.Put, descriptor: int) -> None:
        try:
            granted = await self._door.store(question, descriptor)
            self._send(local.encode(local.Stored(question.number, granted)))
        except DfsError as error:
            self._tell(error)
            self._send(local.refusal(question.number, error))
        except Exception as error:  # who waits is told by the end of the connection
            log.exception(event("local socket failed", reason=repr(error)))
            self.close()
        finally:
            os.close(descriptor)
            self._end()

    def _look_up(self, question: local.Get | local.Suspect) -> None:
        try:
            self._door.require_access_token(question.reading)
        except AccessDenied as error:
            self._refuse(question, error)
            return
        self._has_asked |= isinstance(question, local.Get)
        self._begin()
        self._door.begin(question, self._is_here).add_done_callback(partial(self._answer, question))

    def _answer(self, question: local.Get | local.Suspect, done: asyncio.Future[int | None]) -> None:
        self._end()
        error = done.exception()
        if isinstance(error, DfsError):
            self._refuse(question, error)
        elif error is not None:
            log.error(event("local socket failed", reason=repr(error)), exc_info=traceback_of(error))
            self.close()
        elif isinstance(question, local.Get) and (descriptor := done.result()) is not None:
            try:
                self._send(local.encode(local.Given(question.number)), descriptor)
            finally:
                os.close(descriptor)

    def _tell(self, error: DfsError) -> None:
        if isinstance(error, AccessDenied):
            audit.info(event("refused", who=f"uid:{self._user}", address="local socket", reason=error))

    def _refuse(self, question: local.Get | local.Suspect, error: DfsError) -> None:
        self._tell(error)
        if isinstance(question, local.Get):
            self._send(local.refusal(question.number, error))

    def _send(self, packet: bytes, *descriptors: int) -> None:
        """Who does not take his answers is sent no more."""
        if not self._is_here():
            return
        try:
            socket.send_fds(self._connection, [packet], descriptors)
        except OSError:
            self.close()
