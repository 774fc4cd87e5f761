"""The `dfs adopt` command: copy exported files into DFS and verify them."""

from __future__ import annotations

import argparse
import posixpath

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path
from dfslib.cli.transferring import add_transfer_arguments, transferring


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("source", metavar="SRC", type=remote_path, help="an exported file or directory")
    parser.add_argument("destination", metavar="DST", type=remote_path, help="path of the copy in DFS")
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.client.trees.copier import Mirroring, copy_trees  # imported late to keep --help fast
    from dfslib.client.trees.remote_side import RemoteSide

    source = invocation.namenode.stat(args.source)  # a missing source must fail, not be copied as empty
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
  dfs adopt /machines/alice/photos/x.jpg /photos        copy a file into an existing directory

The copies are stored on datanodes with the usual replication, so the exporter is no longer needed. Each copy is read
back and compared with its source. A second run skips files that have the same size and modification time.""",
    configure=_configure,
    run=_run,
)
