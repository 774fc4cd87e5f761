"""The plugin's side of the mount processes: starts one, sends requests to any, and cleans up after dead ones."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path
from random import Random

import msgspec

from dfslib.errors import Unavailable, from_code
from dfslib.runtime.local_sockets import short_path
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import is_mounted
from dfslib.volumes.containers import kill_users
from dfslib.volumes.control import Reply, Request
from dfslib.volumes.folder import PROCESS_ID_BYTES, Folder, remove_mountpoint
from dfslib.volumes.restarts import Restarts

log = logging.getLogger("dfs.volumes")


class Launcher:
    """`command`, followed by an id, runs a mount process."""

    def __init__(self, folder: Folder, command: Sequence[str], restarts: Restarts, chance: Random) -> None:
        self._folder = folder
        self._command = command
        self._restarts = restarts
        self._chance = chance
        self._own: str | None = None
        self._children: list[subprocess.Popen[bytes]] = []

    def own(self) -> str:
        """Return the id of the process for new mounts, starting one if necessary. Raises OSError."""
        if self._own is None:
            self._own = self._start()
        return self._own

    def retire(self, process: str) -> None:
        """Make no new mounts in this process, which has ended or is about to."""
        if self._own == process:
            self._own = None

    async def call(self, process: str, request: Request, timeout_s: float) -> Reply:
        """Send a request. A dead process gives an empty reply. Raises the process's error, or Unavailable."""
        try:
            async with asyncio.timeout(timeout_s):
                connection = self._connect(process)
                if connection is None:
                    return Reply()
                reader, writer = await asyncio.open_unix_connection(sock=connection)
                with contextlib.closing(writer):
                    writer.write(msgspec.json.encode(request) + b"\n")
                    reply = msgspec.json.decode(await reader.readuntil(), type=Reply)
        except (OSError, asyncio.IncompleteReadError) as error:
            raise Unavailable(f"the mount process does not answer; see {self._folder.log}") from error
        if reply.error:
            raise from_code(reply.error, reply.message)
        return reply

    async def clean_up(self) -> None:
        """Remove what dead mount processes have left, and restart their containers."""
        self._children = [child for child in self._children if child.poll() is None]
        dead: dict[Path, int | None] = {}
        for process in self._folder.processes() | set(self._folder.mountpoints()):
            if not self._is_dead(process):
                continue
            self.retire(process)
            paths = self._folder.mountpoints().get(process, [])
            alive_ns = self._folder.take_socket(process)
            if paths and alive_ns is not None:
                volumes = ",".join(sorted({path.parent.name for path in paths}))
                log.error(event("a mount process has died", id=process, volumes=volumes, log=self._folder.log))
            dead |= dict.fromkeys(paths, alive_ns)
        for result in await asyncio.gather(*(self._remove(*one) for one in dead.items()), return_exceptions=True):
            if result is not None:
                raise result

    async def _remove(self, path: Path, alive_ns: int | None) -> None:
        if is_mounted(path):  # after a reboot only the directory is left
            await self._restarts.begin(path, alive_ns)
        if await kill_users(path):  # otherwise the next round checks that they are gone
            log.warning(event("removing a mount whose process has died", mountpoint=path))
            await asyncio.to_thread(remove_mountpoint, path)

    def _start(self) -> str:
        """Start a mount process. Its socket listens from now on, so requests simply wait until it has started."""
        process = self._chance.randbytes(PROCESS_ID_BYTES).hex()
        self._folder.sockets.mkdir(0o700, exist_ok=True)
        with (
            socket.socket(socket.AF_UNIX) as listener,
            short_path(self._folder.sockets) as sockets,
            self._folder.log.open("ab") as log_file,
        ):
            listener.bind(str(sockets / process))
            listener.listen(socket.SOMAXCONN)
            command = [*self._command, process]
            child = subprocess.Popen(
                command, stdin=listener.fileno(), stdout=log_file, stderr=log_file, start_new_session=True
            )
        self._children.append(child)
        return process

    def _is_dead(self, process: str) -> bool:
        try:
            connection = self._connect(process)
        except BlockingIOError:  # it is stopped, and its backlog is full
            return False
        if connection is not None:
            connection.close()
        return connection is None

    def _connect(self, process: str) -> socket.socket | None:
        """Connect to a process, or return None if it is dead. Raises OSError."""
        with contextlib.ExitStack() as undo, contextlib.suppress(ConnectionRefusedError, FileNotFoundError):
            connection = undo.enter_context(socket.socket(socket.AF_UNIX))
            connection.setblocking(False)
            with short_path(self._folder.sockets) as sockets:
                connection.connect(str(sockets / process))
            undo.pop_all()
            return connection
        return None
