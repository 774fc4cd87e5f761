"""The `dfs cp` command: copy files, within DFS (no data is transferred) or to and from local disks."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from dfslib.cli.cat import write_out
from dfslib.cli.command import Command
from dfslib.cli.destinations import Pairs, copy, copy_pairs
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import (
    SidedPath,
    classify_paths,
    either_destination,
    either_path,
    expand_sources,
    in_dfs,
    with_local_hint,
)
from dfslib.cli.put import put_data
from dfslib.cli.transferring import add_archive_argument, add_transfer_arguments, counting, transferring
from dfslib.client.parallel import Tally


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("sources", metavar="SRC", type=either_path, nargs="+", help="file or directory; see below")
    parser.add_argument(
        "destination",
        metavar="DST",
        type=either_destination,
        help="existing directory, or the new name of a single source",
    )
    parser.add_argument("-r", "-R", "--recursive", action="store_true", help="copy directories recursively")
    add_archive_argument(parser)
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    args.recursive |= args.archive
    sources, destination = classify_arguments(args.sources, args.destination)
    paths = [source.path for source in sources]
    if sources == [SidedPath("-", False)]:
        put_data(args, invocation, destination.path, sys.stdin.buffer)
        return
    if destination == SidedPath("-", False):
        write_out(paths, invocation, rate_bytes_s=args.bwlimit)
        return
    if sources[0].is_remote:
        sources = in_dfs(expand_sources(invocation, paths, whole=args.recursive))
    pairs = copy_pairs(invocation, sources, destination, recursive=args.recursive)
    if sources[0].is_remote and destination.is_remote:
        _copy_within(args, invocation, pairs)
        return
    with transferring(invocation, "cp", args) as transfer:
        options = transfer.options._replace(recursive=args.recursive, keep_modes=args.recursive)
        transfer.add(copy(invocation, pairs, options))


def classify_arguments(sources: Sequence[str], destination: str) -> tuple[list[SidedPath], SidedPath]:
    """Classify the sources and destination as local or in DFS. Raises UsageError if the sources are mixed."""
    *found, target = classify_paths([*sources, destination])
    if any(source.is_remote != found[0].is_remote for source in found):
        raise UsageError("some sources are local and some are in DFS: use a separate command for each kind")
    return found, target


def _copy_within(args: argparse.Namespace, invocation: Invocation, pairs: Pairs) -> None:
    with counting(invocation, args) as transfer:
        pace = Tally(None, args.bwlimit).pace
        for (source, _), (target, _) in pairs:

            def fail(error: OSError, source: str = source) -> None:
                transfer.fail(with_local_hint(invocation, error, source))

            try:
                if args.recursive:
                    options = transfer.options._replace(on_error=fail, keep_times=False)
                    transfer.add(invocation.namenode.copy_within(source, target, options))
                else:
                    transfer.count(source, invocation.namenode.copy(source, target, pace).size)
            except OSError as error:
                fail(error)


COMMAND = Command(
    examples="""\
  dfs cp /notes.txt /notes.bak            within DFS; no data is transferred
  dfs cp -r /projects/site /archive
  dfs cp -a /home /home.old               also keep times, hard links and extended attributes
  dfs cp notes.txt dfs:/                  from a local disk
  dfs cp -r 'dfs:/projects/*' backup      to a local disk

If any path begins with dfs:, the paths without that prefix are local. Otherwise all paths are in DFS. A symbolic link
inside the destination is not followed: a file replaces it, and a directory is not copied over it.""",
    configure=_configure,
    run=_run,
)
