"""The arguments and help of `dfs mount`, which also work in a client-only install."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.mount_arguments import configure


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.cli import mount  # needs the packages of the `mount` extra

    mount.run(args, invocation)


COMMAND = Command(
    examples="""\
  dfs mount /mnt/dfs 192.168.0.200
  dfs mount -o ro,cache=1024 ./mnt localhost 8180
  dfs mount ./mnt 192.168.0.200 --export ./photos=/machines/alice/photos
  dfs mount --binding fusepy ./mnt localhost
  dfs umount ./mnt

The word mount may be omitted if MOUNT contains a slash or is a directory: dfs ./mnt localhost.""",
    configure=configure,
    run=_run,
)
