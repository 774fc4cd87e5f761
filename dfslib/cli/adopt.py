"""`dfs adopt`."""

from __future__ import annotations

import argparse
import posixpath

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path
from dfslib.cli.transferring import add_transfer_arguments, transferring


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("source", metavar="SRC", type=remote_path, help="what another machine exports, or some of it")
    parser.add_argument("destination", metavar="DST", type=remote_path, help="what it becomes in DFS")
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.client.trees.copier import Mirroring, copy_trees  # help does not load the client
    from dfslib.client.trees.remote_side import RemoteSide

    source = invocation.namenode.stat(args.source)  # what is not there is no empty directory
    destination = args.destination
    if not source.is_dir and invocation.namenode.isdir(destination):
        destination = posixpath.join(destination, posixpath.basename(args.source))
    a, b = (RemoteSide(invocation.namenode.transport, path) for path in (args.source, destination))
    with transferring(invocation, "adopt", args) as transfer:
        options = transfer.options._replace(follow_sources=True, skip_equal=True, checked=True)
        transfer.skipped = copy_trees([(a, b)], options, Mirroring()).skipped


COMMAND = Command(
    examples="""\
  dfs adopt /machines/alice/photos/2024 /photos/2024
  dfs adopt /machines/alice/photos/x.jpg /photos        a file goes into a directory that is there

The files are on datanodes then, with as many copies as all others, and the exporter may go. Each is read on both sides
before it counts. Run again, it does only what is left: files of the same size and time are done.""",
    configure=_configure,
    run=_run,
)
