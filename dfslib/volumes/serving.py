"""Runs the volume plugin: serves its socket, and starts each DFS mount as a separate process."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from dfslib.errors import Unavailable
from dfslib.runtime.logs import event
from dfslib.runtime.serving import serve_unix
from dfslib.runtime.system import CLOCK, DISK
from dfslib.volumes.app import make_app
from dfslib.volumes.catalog import Catalog
from dfslib.volumes.definitions import SharedFile
from dfslib.volumes.driver import Driver, PluginFolders
from dfslib.volumes.state import State

log = logging.getLogger("dfs.volumes")


class PluginSettings(NamedTuple):
    """`folder` holds the state, the log and the mounts. `options` are mount options, and `command` runs `dfs`."""

    url: str
    socket: Path
    folder: Path
    options: Sequence[str]
    command: Sequence[str]


def run_plugin(settings: PluginSettings, definitions: SharedFile) -> None:
    """Serve until SIGTERM or SIGINT. Mounts stay: containers use them. Raises OSError, InputOutput."""
    settings.folder.mkdir(parents=True, exist_ok=True)
    mountpoint = settings.folder / "mnt"
    state = State(settings.folder / "volumes.json", DISK)

    async def attach(tree: Path, token_file: str) -> None:
        """Mount DFS at `tree`. Raises Unavailable with the mount command's message if that fails."""
        with contextlib.suppress(FileExistsError):  # do not stat it: it may be an unresponsive mount
            tree.mkdir()
        words = [*settings.command, "--log", str(settings.folder / "mount.log")]
        own = [f"token_file={token_file}"] if token_file else []
        # A file handle could lead from one volume to another.
        options = ",".join(["allow_other", "nohandles", *settings.options, *own])
        process = await asyncio.create_subprocess_exec(
            *words, "-o", options, str(tree), settings.url,
            stdin=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
        _, said = await process.communicate()
        if process.returncode:
            raise Unavailable(said.decode("utf-8", "replace").strip().removeprefix("dfs: ") or "cannot mount DFS")

    catalog = Catalog(state, definitions, CLOCK)
    driver = Driver(state, PluginFolders(mountpoint, settings.folder / "volumes", attach), catalog)
    settings.socket.parent.mkdir(parents=True, exist_ok=True)
    log.info(event("volume plugin started", socket=settings.socket, namenode=settings.url, volumes=len(state.volumes)))

    async def serve() -> None:
        refreshing = asyncio.create_task(catalog.keep_refreshed(), name="volume definitions")
        try:
            await serve_unix(make_app(driver, catalog), settings.socket, (signal.SIGTERM, signal.SIGINT))
        finally:
            refreshing.cancel()
            await asyncio.wait([refreshing])

    asyncio.run(serve())
