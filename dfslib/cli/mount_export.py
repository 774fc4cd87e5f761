"""Run an exporter inside the mount process, for `dfs mount --export`.

It has its own thread, so neither blocks the other: the mount may read the exported files, and the exporter does disk
I/O.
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

_START_TIMEOUT_S: Final = 15.0
_STOP_S: Final = 5.0
_HANDSHAKES_PER_S: Final = 1000
"""Limit on TLS handshakes per second from one address."""


class BackgroundExporter:
    """Context manager that exports local directories. Entering blocks until other clients can see them.

    Raises DfsError, OSError or ConfigError if the export fails.
    """

    def __init__(self, folders: Sequence[Folder], namenode: str, environment: Mapping[str, str]) -> None:
        """Prepare the exporter. `namenode` is a URL, or the comma-separated URLs of a group."""
        host = environment.get("DFS_HOST") or host_for(namenode, environment.get("DFS_EXPORT_RELAY"))
        self._environment = {
            **with_login({**environment, "DFS_NAMENODE_URL": namenode}),
            **variables_of(folders),
            "DFS_HOST": host,
            "DFS_PORT": environment.get("DFS_PORT") or str(free_port(host)),
        }
        self._started = threading.Event()
        """Set when the export is ready or has failed."""
        self._failure: BaseException | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event
        self._thread = threading.Thread(target=self._run, name="exporter", daemon=True)

    def __enter__(self) -> None:
        self._thread.start()
        if not self._started.wait(_START_TIMEOUT_S):
            self._end()
            raise Unavailable("the export timed out: check that the namenode is running and has approved this exporter")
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
        except BaseException as error:  # noqa: BLE001 - re-raised by __enter__
            self._failure = error
            if self._started.is_set():  # __enter__ has returned, so only the log can report it
                log.error(event("export stopped", reason=error))  # noqa: TRY400
        finally:
            self._started.set()

    async def _serve(self) -> None:
        from dfslib.config import load_for
        from dfslib.runtime.server import load_class
        from dfslib.runtime.serving import serve_in_loop
        from dfslib.runtime.tls import ServerTls, TlsFiles

        node: Any = load_class("dfslib.export.node.ExportNode")
        node = node.from_env(self._environment)
        settings = load_for("exporter", self._environment)
        files = TlsFiles.of(settings)
        tls = None if files.certificate is None else ServerTls(files, _HANDSHAKES_PER_S)
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        host, port = settings["DFS_HOST"], settings["DFS_PORT"]
        await serve_in_loop(node, host, port, _STOP_S, self._started.set, tls, stop=self._stop)
