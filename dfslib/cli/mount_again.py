"""Brings a background mount back at its path after its process has crashed.

The mount gives its watchdog a `dfs mount` command with the same arguments and `--replace DEVICE DELAY STARTED`: its
device number, how long it was delayed after the previous crash, and its start on the monotonic clock. That command
tries to mount for as long as the dead mount is in place. So unmounting ends it.
"""

from __future__ import annotations

import argparse
import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dfslib.mount.fuse.mount_options import changes_to
from dfslib.mount.process.lifecycle import SuccessorOf
from dfslib.mount.process.mounts import MountSettings
from dfslib.mount.process.watchdog import Successor
from dfslib.runtime.backoff import Backoff, crash_delay_s
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import Life, mounted

log = logging.getLogger("dfs.mount")

_PATH_OPTIONS: Final = ("token_file", "tls_ca")
_RETRY_MOST_S: Final = 5.0


def successor_of(args: argparse.Namespace, settings: MountSettings, delay_s: float = 0.0) -> SuccessorOf:
    """Return the successor of a mount that was made with these arguments. Call it before changing the directory."""
    words = [f"-o{_absolute(option)}" for option in ",".join(args.options).split(",") if option]
    words += [f"--export={folder}={path}" for folder, path in args.export]
    named = {
        "--source": args.source,
        "--subdir": args.subdir,
        "--binding": args.binding,
        "--log": args.log and args.log.absolute(),
        "--data-dir": args.data_dir and args.data_dir.absolute(),
    }
    words += [f"{name}={value}" for name, value in named.items() if value]
    words += ["--", str(settings.mountpoint), settings.url]
    command = [*command_of("dfs"), "--timeout", str(args.timeout), "mount"]
    try:
        directory = str(Path.cwd())
    except FileNotFoundError:
        directory = "/"
    return lambda device: Successor(
        [*command, "--replace", device, str(delay_s), str(time.monotonic()), *words], directory
    )


def _absolute(option: str) -> str:
    name, _, value = option.partition("=")
    return f"{name}={Path(value).absolute()}" if name in _PATH_OPTIONS else option


def mount_again(
    args: argparse.Namespace, settings: MountSettings, start: Callable[[MountSettings, SuccessorOf], str | None]
) -> None:
    """Replace the dead mount that `args.replace` names. `start` makes one attempt, and returns any error."""
    device, last_delay_s, started_s = args.replace
    delay_s = crash_delay_s(float(last_delay_s), time.monotonic() - float(started_s))
    successor = successor_of(args, settings, delay_s)
    mountpoint = settings.mountpoint
    log.error(event("the mount's process has died", mountpoint=mountpoint, again_in_s=delay_s))
    time.sleep(delay_s)
    backoff, last_failure = Backoff(1.0, _RETRY_MOST_S), None
    while (shown := _options_of_dead(mountpoint, device)) is not None:
        kernel_options = (*settings.kernel_options, *changes_to(settings.kernel_options, shown))
        failure = start(settings._replace(kernel_options=kernel_options, replaces=device), successor)
        if failure is None:
            return
        if failure != last_failure:
            log.warning(event("cannot mount again; retrying until unmounted", mountpoint=mountpoint, reason=failure))
        last_failure = failure
        time.sleep(backoff.next_s())
    log.info(event("not mounting again: the dead mount has been removed", mountpoint=mountpoint))


def _options_of_dead(mountpoint: Path, device: str) -> frozenset[str] | None:
    """Return the options of the dead mount, or None if it is gone. A later mount may have its device number."""
    with mounted(mountpoint) as found:
        return found.options if found is not None and found.device == device and found.life() is Life.DEAD else None
