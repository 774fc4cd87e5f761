"""The `dfs mv` command: move or rename files, within DFS or to and from local disks."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.cp import classify_arguments
from dfslib.cli.destinations import destination_pairs, require_distinct, side_of
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import (
    either_destination,
    either_path,
    expand_for_removal,
    in_dfs,
    with_local_hint,
)
from dfslib.cli.transferring import add_transfer_arguments, counting, transferring


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("sources", metavar="SRC", type=either_path, nargs="+", help="local if only DST has dfs:")
    parser.add_argument(
        "destination",
        metavar="DST",
        type=either_destination,
        help="existing directory, or the new name of a single source",
    )
    parser.add_argument("-n", "--no-clobber", action="store_true", help="do not overwrite existing files")
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.client.trees.moving import move  # imported late to keep --help fast

    sources, destination = classify_arguments(args.sources, args.destination)
    is_within = sources[0].is_remote and destination.is_remote
    if sources[0].is_remote:
        sources = in_dfs(expand_for_removal(invocation, [source.path for source in sources], whole=True))
    pairs = destination_pairs(invocation, sources, destination, recursive=True)
    if not args.no_clobber:
        require_distinct(invocation, pairs, "moved")
    with counting(invocation, args) if is_within else transferring(invocation, "mv", args) as transfer:
        transfer.options = transfer.options._replace(archive=True)
        for pair in pairs:
            a, b = (side_of(invocation, place, lists_xattrs=True) for place in pair)
            try:
                transfer.add(move(a, b, transfer.options, replace=not args.no_clobber))
            except OSError as error:
                transfer.fail(with_local_hint(invocation, error, a.top) if is_within else error)


COMMAND = Command(
    examples="""\
  dfs mv /notes.txt /old-notes.txt
  dfs mv /a /b /archive
  dfs mv photos dfs:/                     from a local disk
  dfs mv dfs:/photos /mnt/disk            to a local disk

Within DFS, each source is renamed atomically. To or from a local disk or an export, it is copied as with cp -a.
The source is removed only after both sides are read back and compared, so an interruption loses nothing.""",
    configure=_configure,
    run=_run,
)
