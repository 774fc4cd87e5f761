"""A mount process: serves the mounts of volumes, and the plugin's requests for them (control.py).

Its standard input is its listening socket. It exits when it has no mount left and its plugin has ended. After SIGTERM
it makes no new mounts, and waits out an outage only to flush. It never ends a mount in use, which would be a power cut
for its containers.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import uvloop

from dfslib.errors import DfsError, InputOutput, InvalidArgument
from dfslib.mount.process.mounts import Mount, Mounts, MountSettings
from dfslib.runtime.logs import event
from dfslib.runtime.serving import tune_malloc
from dfslib.runtime.shown_token import token_of_file
from dfslib.runtime.system import CLOCK
from dfslib.volumes.attachments import CHECK_EVERY_S, Attachments
from dfslib.volumes.control import Attach, Detach, Inspect, Reply, Request, Settle
from dfslib.volumes.engine import Engine
from dfslib.volumes.folder import Folder
from dfslib.volumes.processes import peer_of
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.volumes")


def run_mount_process(folder: Folder, process: str, defaults: MountSettings, engine_socket: Path) -> None:
    """Serve as the mount process with the id `process`. `defaults` are the settings of every mount."""
    listener = socket.socket(fileno=os.dup(0))
    with Path(os.devnull).open("rb") as nothing:
        os.dup2(nothing.fileno(), 0)  # a helper process that inherited the socket would make this one seem alive
    tune_malloc()
    with listener, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_run(listener, folder, process, defaults, Engine(engine_socket, CLOCK)))


async def _run(listener: socket.socket, folder: Folder, process: str, defaults: MountSettings, engine: Engine) -> None:
    plugin = peer_of(listener)  # the process that called listen(2)
    draining, terminated = asyncio.Event(), asyncio.Event()

    def terminate() -> None:
        draining.set()
        terminated.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, terminate)
    async with Mounts(cache_bytes=defaults.cache_bytes) as mounts:
        attachments = Attachments(folder, process, partial(_start, mounts, defaults, folder), engine, CLOCK)
        # Python 3.13 would look the socket up by the path that it was bound to, which only the plugin's process has.
        options: dict[str, Any] = {"cleanup_socket": False} if sys.version_info >= (3, 13) else {}
        server = await asyncio.start_unix_server(partial(_answer, attachments, draining), sock=listener, **options)
        log.info(event("mount process started", id=process, pid=os.getpid()))
        try:
            while not (attachments.is_idle and draining.is_set()):
                await asyncio.sleep(CHECK_EVERY_S)
                engine.observe()
                if not attachments.is_idle:
                    await asyncio.to_thread(folder.touch_socket, process)
                if plugin is None or not plugin.is_running():
                    draining.set()
                if terminated.is_set():
                    attachments.end_soon()
        finally:
            server.close()
            await attachments.close()
    (folder.sockets / process).unlink(missing_ok=True)
    log.info(event("mount process stopped", id=process))


async def _start(
    mounts: Mounts, defaults: MountSettings, folder: Folder, request: Attach, path: Path, on_wanted: Callable[[], None]
) -> Mount:
    settings = defaults._replace(
        mountpoint=path,
        volume=request.name,
        definitions=request.definitions,
        timeout_s=request.timeout_s or defaults.timeout_s,
        token=partial(token_of_file, Path(request.token_file)) if request.token_file else defaults.token,
        lost_found=folder.lost_found(path),
        allow_other=True,
        handles=False,  # a file handle could lead out of the volume
    )
    return await mounts.start(settings, on_wanted=on_wanted)


async def _answer(
    attachments: Attachments, draining: asyncio.Event, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):  # the plugin has ended
        if line := await reader.readline():  # a liveness check sends nothing
            try:
                reply = await _carry_out(attachments, _decode(line), is_draining=draining.is_set())
            except DfsError as error:
                reply = Reply(error=error.code, message=str(error))
            except (OSError, ValueError) as error:
                reply = Reply(error=InputOutput.code, message=str(error))
            writer.write(msgspec.json.encode(reply) + b"\n")
            await writer.drain()


def _decode(line: bytes) -> Request:
    try:
        request: Request = msgspec.json.decode(line, type=Request)
    except UNDECODABLE as error:
        raise InvalidArgument(f"the mount process does not understand the plugin's request: {error}") from None
    return request


async def _carry_out(attachments: Attachments, request: Request, *, is_draining: bool) -> Reply:
    match request:
        case Attach():
            may_mount = request.may_mount and not is_draining
            return await attachments.attach(msgspec.structs.replace(request, may_mount=may_mount))
        case Detach():
            return await attachments.detach(request.name, request.user, request.wait_s)
        case Settle():
            await attachments.settle(request.name, request.wait_s)
            return Reply()
        case Inspect():
            return attachments.inspect(request.name)
