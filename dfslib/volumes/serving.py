"""Runs the volume plugin: builds its parts and serves Docker's socket."""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.runtime.jobs import Jobs
from dfslib.runtime.logs import event
from dfslib.runtime.serving import serve_unix
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tasks import Tasks
from dfslib.volumes.app import make_app
from dfslib.volumes.catalog import REFRESH_EVERY_S, Catalog
from dfslib.volumes.cluster import Cluster
from dfslib.volumes.driver import Driver
from dfslib.volumes.engine import Introduction
from dfslib.volumes.folder import Folder
from dfslib.volumes.heartbeat import Heartbeat
from dfslib.volumes.known import KnownVolumes
from dfslib.volumes.launcher import Launcher
from dfslib.volumes.migration import Migration
from dfslib.volumes.restarts import Restarts
from dfslib.volumes.stranded import Stranded

log = logging.getLogger("dfs.volumes")

_CHECK_EVERY_S: Final = 2.0


class PluginSettings(NamedTuple):
    """`socket` is the plugin's and `engine_socket` Docker's. `command`, followed by an id, runs a mount process.

    `listener` is the plugin's socket, if another process has created it.
    """

    cluster: Cluster
    socket: Path
    engine_socket: Path
    folder: Folder
    command: Sequence[str]
    listener: socket.socket | None


def run_plugin(settings: PluginSettings) -> None:
    """Serve until SIGTERM or SIGINT. Mounts stay: containers use them. Raises OSError, InputOutput."""
    settings.folder.path.mkdir(parents=True, exist_ok=True)
    settings.socket.parent.mkdir(parents=True, exist_ok=True)
    asyncio.run(_serve(settings))


async def _serve(settings: PluginSettings) -> None:
    folder, cluster = settings.folder, settings.cluster
    known = KnownVolumes(folder.known, SYSTEM.disk)
    migration = Migration(folder.path, socket.gethostname(), cluster, known)
    catalog = Catalog(cluster, known, migration.finish)
    jobs, tasks = Jobs(), Tasks()
    launcher = Launcher(folder, settings.command, Restarts(settings.engine_socket, SYSTEM.clock, tasks), SYSTEM.chance)
    driver = Driver(folder, catalog, launcher, settings.engine_socket, SYSTEM.clock)
    jobs.add("refresh the known volumes", catalog.refresh, REFRESH_EVERY_S)
    jobs.add("clean up after dead mount processes", launcher.clean_up, _CHECK_EVERY_S)
    stranded = Stranded(settings.engine_socket, settings.socket.stem, catalog.is_cluster_up)
    introduction = Introduction(settings.engine_socket, stranded.suspect)
    jobs.add("introduce the plugin to Docker", introduction.run_once, _CHECK_EVERY_S)
    jobs.add("start the containers that lacked DFS", stranded.run_once, _CHECK_EVERY_S)
    jobs.start(tasks)
    tasks.spawn(catalog.refresh(), "list the volumes")
    heartbeat = Heartbeat(cluster, socket.gethostname())
    tasks.spawn(heartbeat.run(), "heartbeat")
    log.info(event("volume plugin started", socket=settings.socket, namenode=cluster.url, volumes=len(known.all())))
    try:
        app = make_app(driver, catalog, stranded)
        await serve_unix(app, settings.listener or settings.socket, (signal.SIGTERM, signal.SIGINT))
    finally:
        await tasks.close()
    await asyncio.gather(heartbeat.leave(), driver.settle())  # when the host shuts down, its network goes next
