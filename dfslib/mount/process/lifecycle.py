"""The process of `dfs mount`: it serves one mount until that is unmounted or a signal arrives."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from dfslib.mount.fuse.stop_signals import stopped_by_signals
from dfslib.mount.process.mounts import Mount, Mounts, MountSettings
from dfslib.runtime.serving import tune_malloc


def run_mount(settings: MountSettings, ready: Callable[[], None]) -> bool:
    """Mount, call `ready` once the mount responds, and serve until it is unmounted or receives SIGTERM or SIGINT.

    Return whether all written data reached the datanodes. Raises the errors of connecting and mounting.
    """
    tune_malloc()
    import uvloop  # imported on demand: other commands do not need it

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(_run(settings, ready))


async def _run(settings: MountSettings, ready: Callable[[], None]) -> bool:
    async with Mounts(settings.cache_bytes) as mounts:
        mount = Mount(mounts, settings)
        with stopped_by_signals(mount.begin_stop):
            await mount.ready()
            ready()
            await mount.disconnected()
        return await mount.ended()
