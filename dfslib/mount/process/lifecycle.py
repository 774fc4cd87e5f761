"""One mount from its beginning to its end: the file system, its binding, and a graceful stop."""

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
from dfslib.vfs.cache.tree import DEFAULT_NAMES
from dfslib.vfs.filesystem import FileSystem
from dfslib.vfs.options import Options

log = logging.getLogger("dfs.mount")


class MountSettings(NamedTuple):
    """What `dfs.py MOUNT HOST` asks for. `cache_bytes`, `names`, `timeout_s`: see vfs/options.py. `uid`, `gid`: to whom
    all files are shown to belong. `kernel_options`: of KERNEL_OPTIONS, the later one before the earlier. `source`: what
    mount(8) shows as the device, if not the URL. `subdir`: the directory that is mounted; another than the root needs
    root. `token`: see ShownToken. `ca`: what DFS_TLS_CA is to name.
    `local_folders`, `unchanging`, `completes`: see vfs/options.py. `max_fuse_minor`: DFS_FUSE_MINOR."""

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
    max_fuse_minor: int | None = None


def default_binding() -> str:
    return "linux" if sys.platform.startswith("linux") else "fusepy"


def run_mount(settings: MountSettings, ready: Callable[[], None]) -> bool:
    """Mount, call `ready` when it answers, and serve until it is unmounted or SIGTERM or SIGINT comes.

    Whether all that was written is on the datanodes. Raises what connecting and mounting raise.
    """
    tune_malloc()
    import uvloop  # a mount needs it; the rest of the command line does not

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
        on_session=watchdog.watch,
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
        raise NotPermitted("only root mounts a directory of the tree alone", settings.subdir)
    binding_name = settings.binding or default_binding()
    if binding_name != "linux":
        if narrowing:
            raise NotSupported("this binding mounts the whole tree only", settings.subdir)
        from dfslib.mount.fuse import fusepy_binding  # needs libfuse, which the default does not

        await fusepy_binding.serve(
            filesystem, settings.mountpoint, binding_name, _fusepy_options(settings), ready, SYSTEM.executor
        )
        return
    options = MountOptions(
        settings.source or settings.url, settings.kernel_options, settings.allow_other, settings.max_fuse_minor
    )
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
        """In a thread, since this one answers what it asks the mount."""
        try:
            await loop.run_in_executor(None, narrow, settings.mountpoint, settings.subdir)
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
    source = (settings.source or settings.url).replace(",", "\\,")  # which else ends an option
    options: dict[str, object] = {"fsname": source}
    if sys.platform == "linux":
        options["subtype"] = "dfs"  # shows as fuse.dfs, by which mounts of DFS are known
    options |= dict.fromkeys(for_fusermount(settings.kernel_options), True)
    if settings.allow_other:
        options["allow_other"] = True
    if settings.uid is not None:
        options["uid"] = settings.uid
    if settings.gid is not None:
        options["gid"] = settings.gid
    return options
