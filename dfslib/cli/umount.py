"""`dfs umount MOUNT`: flush a mount's pending changes to the cluster, then unmount it."""

from __future__ import annotations

import argparse
from typing import Final

from dfslib.cli.arguments import local_path
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.errors import DfsError
from dfslib.mount.fuse.mounting import unmount
from dfslib.runtime.mount_table import Flushed, mounted

PROBLEMS: Final = {
    Flushed.NOT_YET: "some changes are not flushed yet: try again, or use --lazy and risk losing them",
    Flushed.LOST: "some changes were lost: the mount's log lists them",
    Flushed.DIED: "the mount's process exited before all changes were flushed",
}


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mountpoints", metavar="MOUNT", nargs="+", type=local_path)
    parser.add_argument("-l", "--lazy", action="store_true", help="unmount even if busy or not yet flushed")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for mountpoint in args.mountpoints:
        try:
            with mounted(mountpoint.absolute()) as found:
                if found is None:
                    invocation.complain(f"{mountpoint}: not a DFS mount")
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
