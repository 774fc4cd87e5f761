"""`dfs umount MOUNT`: take a mount off, once the cluster has all that was done there."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import local_path
from dfslib.cli.command import Command
from dfslib.cli.session import Session
from dfslib.errors import DfsError
from dfslib.mount.fuse_mounting import unmount
from dfslib.mount.mounted import Flushed, mounted


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mountpoints", metavar="MOUNT", nargs="+", type=local_path)
    parser.add_argument("-l", "--lazy", action="store_true", help="although it is in use, or not all is written")


def _run(args: argparse.Namespace, session: Session) -> None:
    for mountpoint in args.mountpoints:
        try:
            with mounted(mountpoint.absolute()) as found:
                if found is None:
                    session.complain(f"{mountpoint}: not a mount of DFS")
                    continue
                flushed = Flushed.ALL if args.lazy else found.flush()
            if flushed is Flushed.NOT_YET:
                session.complain(f"{mountpoint}: not all is written yet: try again, or give that up with --lazy")
                continue
            if flushed is Flushed.LOST:
                session.complain(f"{mountpoint}: some changes are lost: the mount's log tells which")
            unmount(mountpoint.absolute(), lazy=args.lazy)
        except DfsError as error:
            session.complain(str(error))


COMMAND = Command(
    examples="""\
  dfs umount ./mnt
  dfs umount --lazy /mnt/dfs""",
    configure=_configure,
    run=_run,
)
