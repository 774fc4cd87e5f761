"""`dfs umount MOUNT`: take a mount off, once the cluster has all that was done there."""

from __future__ import annotations

import argparse
from typing import Final

from dfslib.cli.arguments import local_path
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.errors import DfsError
from dfslib.mount.fuse_mounting import unmount
from dfslib.mount.mounted import Flushed, mounted

PROBLEMS: Final = {
    Flushed.NOT_YET: "not all is written yet: try again, or give that up with --lazy",
    Flushed.LOST: "some changes are lost: the mount's log tells which",
    Flushed.DIED: "the mount's process has ended before all was written",
}


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mountpoints", metavar="MOUNT", nargs="+", type=local_path)
    parser.add_argument("-l", "--lazy", action="store_true", help="although it is in use, or not all is written")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for mountpoint in args.mountpoints:
        try:
            with mounted(mountpoint.absolute()) as found:
                if found is None:
                    invocation.complain(f"{mountpoint}: not a mount of DFS")
                    continue
                flushed = Flushed.ALL if args.lazy else found.flush()
            if flushed is not Flushed.ALL:
                invocation.complain(f"{mountpoint}: {PROBLEMS[flushed]}")
            if flushed is not Flushed.NOT_YET:
                unmount(mountpoint.absolute(), lazy=args.lazy)
        except DfsError as error:
            invocation.complain(str(error))


COMMAND = Command(
    examples="""\
  dfs umount ./mnt
  dfs umount --lazy /mnt/dfs""",
    configure=_configure,
    run=_run,
)
