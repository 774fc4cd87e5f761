"""`umount.fuse.dfs DIR [-flnrv]`: what umount(8), and therefore systemd, calls to unmount DFS.

The kernel unmounts a FUSE file system without waiting for its process. This helper first waits until the cluster has
everything that was written. Exit status as in umount(8): 0 success, 1 bad usage, 32 failure.
"""

from __future__ import annotations

import argparse
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dfslib.cli.invocation import describe, write_error
from dfslib.cli.umount import PROBLEMS
from dfslib.errors import DfsError
from dfslib.mount.fuse.mounting import unmount
from dfslib.runtime.mount_table import Flushed, mounted

_USAGE: Final = 1
_FAILED: Final = 32


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="umount.fuse.dfs")
    parser.add_argument("target", metavar="DIR", type=Path)
    for flag, meaning in (
        ("-f", "force: do not wait, and abort pending requests"),
        ("-l", "lazy: detach now; the mount's process writes the rest in the background"),
        ("-n", "do not update /etc/mtab"),
        ("-r", "remount read-only if unmounting fails"),
        ("-v", "verbose"),
    ):
        parser.add_argument(flag, dest="flags", action="append_const", const=flag, default=[], help=meaning)
    parser.add_argument("-N", dest="namespace", help="unmount in another mount namespace")
    parser.add_argument("-t", dest="kind", help=argparse.SUPPRESS)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Flush and unmount. Return the exit status."""
    try:
        args = _build_parser().parse_args(arguments)
    except SystemExit as end:
        return _USAGE if end.code else 0
    target: Path = args.target.absolute()
    flushed = Flushed.ALL
    if args.namespace is not None:
        write_error(f"umount.fuse.dfs: {target}: not waiting for pending writes; run umount inside that namespace")
        args.flags += ["-N", args.namespace]
    elif "-l" not in args.flags and "-f" not in args.flags:
        with mounted(target) as found:
            if found is not None:
                flushed = found.flush()
    if flushed is not Flushed.ALL:
        write_error(f"umount.fuse.dfs: {target}: {PROBLEMS[flushed]}")
    if flushed is Flushed.NOT_YET:
        return _FAILED
    try:
        status = _unmount(target, args.flags)
    except (DfsError, OSError) as error:
        write_error(f"umount.fuse.dfs: {describe(error) if isinstance(error, OSError) else error}")
        return _FAILED
    return status if flushed is Flushed.ALL else _FAILED


def _unmount(target: Path, flags: list[str]) -> int:
    if os.geteuid() != 0:  # umount(8) drops its privileges before it calls a helper
        unmount(target, lazy="-l" in flags)
        return 0
    # umount(8) implements the flags and removes the entry in /run/mount/utab. With -i it calls no helper.
    return subprocess.run(["umount", "-i", "-c", *flags, "--", str(target)], check=False).returncode
