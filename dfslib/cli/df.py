"""The `dfs df` command: show used and free space."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command, add_human, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.sizes import human, kibibytes, percent
from dfslib.cli.tables import align


def _configure(parser: argparse.ArgumentParser) -> None:
    add_human(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    usage = invocation.namenode.df()
    if args.json:
        invocation.json(usage.as_json())
        return
    size = human if args.human else kibibytes
    header = ["Filesystem", "Size" if args.human else "1K-blocks", "Used", "Free", "Available", "Use%"]
    row = [
        invocation.url,
        size(usage.capacity),
        size(usage.used),
        size(usage.free),
        size(usage.available),
        percent(usage.used, usage.free),
    ]
    header += ["Content", "Files", "Directories"]
    row += [size(usage.bytes), str(usage.files), str(usage.directories)]
    for line in align([header, row], "lrrrrrrrr"):
        invocation.line(line)


COMMAND = Command(
    examples="""\
  dfs df -h

Size, Used and Free add up the disks of the live datanodes; a shared disk counts once. Available is how much new data
fits, allowing for replicas, before writes are refused. Content is the total size of all files, without replicas.""",
    configure=_configure,
    run=_run,
)
