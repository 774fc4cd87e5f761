"""Folders of this machine are offered by the process that mounts the tree, in a thread of its own.

So neither waits for the other: the mount reads also what is offered here, and the exporter reads the disk.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import Any, Final

from dfslib.cli.export import Folder, free_port, host_for, variables_of
from dfslib.cli.servers import with_login
from dfslib.errors import Unavailable
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.export")

_OFFERED_S: Final = 15.0
_STOP_S: Final = 5.0
_GREETINGS: Final = 1000
"""Of one address in a second, where HTTPS is spoken."""


class Exporting:
    """Entered, once others see the folders. Raises DfsError, OSError, ConfigError where they cannot be offered."""

    def __init__(self, folders: Sequence[Folder], namenode: str, environment: Mapping[str, str]) -> None:
        """`namenode`: its URL, or those of a group."""
        host = environment.get("DFS_HOST") or host_for(namenode, environment.get("DFS_EXPORT_RELAY"))
        self._environment = {
            **with_login({**environment, "DFS_NAMENODE_URL": namenode}),
            **variables_of(folders),
            "DFS_HOST": host,
            "DFS_PORT": environment.get("DFS_PORT") or str(free_port(host)),
        }
        self._is_there = threading.Event()
        """Offered, or failed."""
        self._failure: BaseException | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event
        self._thread = threading.Thread(target=self._run, name="exporter", daemon=True)

    def __enter__(self) -> None:
        self._thread.start()
        if not self._is_there.wait(_OFFERED_S):
            self._end()
            raise Unavailable("the namenode does not take the exported folders: is it there, and has it let this in?")
        if self._failure is not None:
            self._thread.join()
            raise self._failure

    def __exit__(self, kind: type[BaseException] | None, error: object, trace: TracebackType | None) -> None:
        self._end()

    def _end(self) -> None:
        if self._loop is not None and self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(2 * _STOP_S)

    def _run(self) -> None:
        try:
            asyncio.run(self._serve())
        except BaseException as error:  # noqa: BLE001 - it is raised where this was started
            self._failure = error
            if self._is_there.is_set():  # nobody waits for it any more
                log.error(event("folders are exported no more", reason=error))  # noqa: TRY400
        finally:
            self._is_there.set()

    async def _serve(self) -> None:
        from dfslib.config import load_for
        from dfslib.runtime.server import load_class
        from dfslib.runtime.serving import serve_in_loop
        from dfslib.runtime.tls import ServerTls, TlsFiles

        node: Any = load_class("dfslib.export.node.ExportNode")
        node = node.from_env(self._environment)
        settings = load_for("exporter", self._environment)
        files = TlsFiles.of(settings)
        tls = None if files.certificate is None else ServerTls(files, _GREETINGS)
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        host, port = settings["DFS_HOST"], settings["DFS_PORT"]
        await serve_in_loop(node, host, port, _STOP_S, self._is_there.set, tls, stop=self._stop)
