"""`dfs umount MOUNT`: take a mount off, once the cluster has all that was done there."""

from __future__ import annotations

import argparse
import errno
import os
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Final

from dfslib.cli.arguments import local_path
from dfslib.cli.command import Command
from dfslib.cli.session import Session
from dfslib.errors import DfsError, Unavailable
from dfslib.mount.fuse_mounting import unmount
from dfslib.mount.mounted import FLUSH_XATTR, is_mounted

_FLUSH_S: Final = 90.0
"""Longer than a mount waits by default, for datanodes and then for the namenode."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mountpoints", metavar="MOUNT", nargs="+", type=local_path)
    parser.add_argument(
        "-l", "--lazy", action="store_true", help="although it is in use, or not all is written"
    )


def _run(args: argparse.Namespace, session: Session) -> None:
    for mountpoint in args.mountpoints:
        try:
            if not is_mounted(mountpoint.absolute()):
                session.complain(f"{mountpoint}: not a mount of DFS")
                continue
            if not args.lazy and (lost := _flush(mountpoint)):
                session.complain(f"{mountpoint}: changes of {lost} files are lost: the mount's log tells which")
            unmount(mountpoint.absolute(), lazy=args.lazy)
        except DfsError as error:
            session.complain(str(error))


def _flush(mountpoint: Path) -> int:
    """How many files have lost something. Raises Unavailable where something is not written yet."""
    if not hasattr(os, "getxattr"):
        return 0
    lost: Future[int] = Future()

    def ask() -> None:
        try:
            lost.set_result(int(os.getxattr(mountpoint, FLUSH_XATTR)))
        except OSError as error:
            lost.set_exception(error)

    threading.Thread(target=ask, daemon=True).start()  # the mount's process may hang
    try:
        return lost.result(_FLUSH_S)
    except OSError as error:
        if isinstance(error, TimeoutError) or error.errno == errno.EIO:
            text = "the cluster does not have all that was done here yet: try again, or give it up with --lazy"
            raise Unavailable(text, str(mountpoint)) from None
        return 0  # it is dead, refused, another user's or of an older version, and cannot tell


COMMAND = Command(
    examples="""\
  dfs umount ./mnt
  dfs umount --lazy /mnt/dfs""",
    configure=_configure,
    run=_run,
)
