"""The process of `dfs mount`: it serves one mount until that is unmounted or a signal arrives."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

from dfslib.mount.fuse.stop_signals import stopped_by_signals
from dfslib.mount.process.mounts import Mount, Mounts, MountSettings
from dfslib.mount.process.watchdog import Successor
from dfslib.runtime.mount_table import device_at
from dfslib.runtime.serving import tune_malloc

SuccessorOf = Callable[[str], Successor]
"""Returns the successor of the mount with this device number."""


def run_mount(settings: MountSettings, ready: Callable[[], None], successor: SuccessorOf | None) -> bool:
    """Mount, call `ready` once the mount responds, and serve until it is unmounted or receives SIGTERM or SIGINT.

    If the process dies in between, its watchdog runs the `successor`.
    Return whether all written data reached the datanodes. Raises the errors of connecting and mounting.
    """
    tune_malloc()
    import uvloop  # imported on demand: other commands do not need it

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(_run(settings, ready, successor))


async def _run(settings: MountSettings, ready: Callable[[], None], successor: SuccessorOf | None) -> bool:
    async with Mounts(settings.cache_bytes) as mounts:
        mount = Mount(mounts, settings)
        is_stopping = False

        def stop() -> None:
            nonlocal is_stopping
            is_stopping = True
            mounts.session_watchdog.set_successor(None)
            mount.begin_stop()

        with stopped_by_signals(stop):
            await mount.ready()
            if successor is not None and sys.platform == "linux":  # other systems have no such table of mounts
                device = mount.device or await asyncio.to_thread(device_at, settings.mountpoint)
                if device is not None and not is_stopping:
                    mounts.session_watchdog.set_successor(successor(device))
            ready()
            await mount.disconnected()
        mounts.session_watchdog.set_successor(None)
        return await mount.ended()
