"""Runs one mount: starts the file system and its binding, and shuts them down gracefully."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from dfslib.errors import DfsError, NotPermitted, NotSupported
from dfslib.mount.exports.tree import TreeWithExports
from dfslib.mount.fuse.linux_binding import LinuxBinding
from dfslib.mount.fuse.mount_options import MS_NOATIME, flags_of, for_fusermount
from dfslib.mount.fuse.mounting import MountOptions
from dfslib.mount.fuse.requests import Owners
from dfslib.mount.fuse.stop_signals import stopped_by_signals
from dfslib.mount.process.subtree import narrow
from dfslib.mount.process.watchdog import Watchdog
from dfslib.mount.vfs import VFS
from dfslib.runtime.logs import event
from dfslib.runtime.serving import tune_malloc
from dfslib.runtime.shown_token import TokenSource
from dfslib.runtime.system import SYSTEM
from dfslib.vfs.cache.dentries import NAMES_MIN
from dfslib.vfs.cache.inodes import DEFAULT_NAMES
from dfslib.vfs.filesystem import FileSystem
from dfslib.vfs.options import Options

log = logging.getLogger("dfs.mount")


class MountSettings(NamedTuple):
    """The settings of `dfs mount`.

    - `uid`, `gid`: the owner and group to show for all files.
    - `kernel_options`: keys of KERNEL_OPTIONS. Later ones override earlier ones.
    - `source`: the device name that mount(8) shows. Default: the URL.
    - `subdir`: the directory to mount. Anything but `/` needs root.
    - `token`: see `ShownToken`.
    - `ca`: the value for DFS_TLS_CA.
    - `max_fuse_minor`: the value of DFS_FUSE_MINOR.
    - `handles`: support file handles. A subdirectory never does, because a handle does not say where its file is.

    The cache, timeout and write-back settings are described in vfs/options.py.
    """

    url: str
    mountpoint: Path
    binding: str = ""
    allow_other: bool = False
    uid: int | None = None
    gid: int | None = None
    cache_bytes: int = 256 << 20
    names: int = DEFAULT_NAMES
    timeout_s: float = 30.0
    kernel_options: tuple[str, ...] = ()
    source: str = ""
    subdir: str = "/"
    token: TokenSource | None = None
    ca: Path | None = None
    local_folders: tuple[Path, ...] = ()
    unchanging: bool = False
    completes: bool = True
    stable_cookies: bool = False
    max_fuse_minor: int | None = None
    handles: bool = True


def default_binding() -> str:
    return "linux" if sys.platform.startswith("linux") else "fusepy"


def run_mount(settings: MountSettings, ready: Callable[[], None]) -> bool:
    """Mount, call `ready` once the mount responds, and serve until it is unmounted or receives SIGTERM or SIGINT.

    Return whether all written data reached the datanodes. Raises the errors of connecting and mounting.
    """
    tune_malloc()
    import uvloop  # imported on demand: other commands do not need it

    with (
        contextlib.closing(Watchdog(settings.url)) as watchdog,
        asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
    ):
        return runner.run(_run(settings, ready, watchdog))


async def _run(settings: MountSettings, ready: Callable[[], None], watchdog: Watchdog) -> bool:
    name = f"{socket.gethostname()}:{settings.mountpoint}"
    options = Options(
        settings.cache_bytes, settings.timeout_s, settings.names, settings.token, settings.local_folders,
        settings.unchanging, settings.completes, notes_accesses=not flags_of(settings.kernel_options) & MS_NOATIME,
        stable_cookies=settings.stable_cookies, on_session=watchdog.watch,
    )  # fmt: skip
    vfs = VFS(settings.url, name, options, SYSTEM)
    await vfs.start()
    if vfs.read_only:
        settings = settings._replace(kernel_options=(*settings.kernel_options, "ro"))
    uses_pages = (settings.binding or default_binding()) == "linux"
    tree = TreeWithExports(vfs, SYSTEM.clock, SYSTEM.chance, uses_pages=uses_pages)
    try:
        await _serve(tree, settings, ready)
    finally:
        await tree.close()
        late = await vfs.close()
    log.info(event("unmounted", mountpoint=settings.mountpoint, files_not_written=late))
    return not late


async def _serve(filesystem: FileSystem, settings: MountSettings, ready: Callable[[], None]) -> None:
    narrowing = settings.subdir != "/"
    if narrowing and os.geteuid() != 0:
        raise NotPermitted("only root can mount a subdirectory", settings.subdir)
    binding_name = settings.binding or default_binding()
    if binding_name != "linux":
        if narrowing:
            raise NotSupported("this binding cannot mount a subdirectory", settings.subdir)
        from dfslib.mount.fuse import fusepy_binding  # imported on demand: only this binding needs libfuse

        await fusepy_binding.serve(
            filesystem, settings.mountpoint, binding_name, _fusepy_options(settings), ready, SYSTEM.executor
        )
        return
    options = MountOptions(
        settings.source or settings.url, settings.kernel_options, settings.allow_other, settings.max_fuse_minor,
        handles=settings.handles and not narrowing, inodes_max=max(NAMES_MIN, settings.names),
    )  # fmt: skip
    binding = LinuxBinding(
        filesystem, settings.mountpoint, options, Owners(settings.uid, settings.gid), SYSTEM.executor
    )
    loop = asyncio.get_running_loop()
    stops: set[asyncio.Task[None]] = set()
    narrowings: set[asyncio.Task[None]] = set()

    def stop() -> None:
        if not stops:
            stops.add(loop.create_task(binding.stop(), name="stop"))

    failed: list[DfsError] = []

    async def narrow_first() -> None:
        """Replace the mount by its subdirectory. This runs in a thread, because the loop must serve its requests."""
        try:
            binding.confine(await loop.run_in_executor(None, narrow, settings.mountpoint, settings.subdir))
        except DfsError as error:
            failed.append(error)
            await binding.stop()
        else:
            ready()

    def begin_narrowing() -> None:
        narrowings.add(loop.create_task(narrow_first(), name="narrow"))

    try:
        with stopped_by_signals(stop):
            await binding.serve(begin_narrowing if narrowing else ready)
    finally:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*stops, *narrowings)
    if failed:
        raise failed[0]


def _fusepy_options(settings: MountSettings) -> dict[str, object]:
    source = (settings.source or settings.url).replace(",", "\\,")  # an unescaped comma would end the option
    options: dict[str, object] = {"fsname": source}
    if sys.platform == "linux":
        options["subtype"] = "dfs"  # DFS mounts are recognized by the type fuse.dfs
    options |= dict.fromkeys(for_fusermount(settings.kernel_options), True)
    if settings.allow_other:
        options["allow_other"] = True
    if settings.uid is not None:
        options["uid"] = settings.uid
    if settings.gid is not None:
        options["gid"] = settings.gid
    return options
