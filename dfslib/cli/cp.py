"""The `dfs cp` command: copy files, within DFS (no data is transferred) or to and from local disks."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dfslib.cli.cat import write_out
from dfslib.cli.command import Command
from dfslib.cli.destinations import destination_pairs, remote_is_directory, remote_source_is_directory
from dfslib.cli.get import download_pairs
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import SidedPath, classify_paths, either_path, expand_for_write, with_local_hint
from dfslib.cli.put import put_data, upload_pairs
from dfslib.cli.transferring import add_archive_argument, add_transfer_arguments, counting, transferring
from dfslib.client.parallel import Tally

if TYPE_CHECKING:
    from dfslib.client.transfers import TransferOptions
    from dfslib.client.trees.carrying import Summary


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("sources", metavar="SRC", type=either_path, nargs="+", help="file or directory; see below")
    parser.add_argument(
        "destination", metavar="DST", type=either_path, help="existing directory, or the new name of a single source"
    )
    parser.add_argument("-r", "-R", "--recursive", action="store_true", help="copy directories recursively")
    add_archive_argument(parser)
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    args.recursive |= args.archive
    sources, destination = classify_arguments(invocation, args.sources, args.destination)
    if sources[0].is_remote and destination.is_remote:
        _copy_within(args, invocation, [source.path for source in sources], destination.path)
    elif [source.path for source in sources] == ["-"]:
        put_data(args, invocation, destination.path, sys.stdin.buffer)
    elif destination.path == "-" and not destination.is_remote:
        write_out([source.path for source in sources], invocation, rate_bytes_s=args.bwlimit)
    else:
        pairs = transfer_pairs(invocation, sources, destination, recursive=args.recursive)
        with transferring(invocation, "cp", args) as transfer:
            options = transfer.options._replace(recursive=args.recursive, keep_modes=args.recursive)
            transfer.add(transfer_files(invocation, pairs, options, to_remote=destination.is_remote))


def classify_arguments(
    invocation: Invocation, sources: Sequence[str], destination: str
) -> tuple[list[SidedPath], SidedPath]:
    """Classify the sources and destination as local or in DFS. Raises UsageError if the sources are mixed."""
    *found, target = classify_paths([*sources, destination])
    if any(source.is_remote != found[0].is_remote for source in found):
        raise UsageError("some sources are local and some are in DFS: use a separate command for each kind")
    return found, target


def transfer_pairs(
    invocation: Invocation, sources: Sequence[SidedPath], destination: SidedPath, *, recursive: bool
) -> list[tuple[str, str]]:
    """Return (source, destination path) pairs for an upload or a download. Raises OSError."""
    paths = [source.path for source in sources]
    if destination.is_remote:
        uploads = upload_pairs(invocation, paths, destination.path, recursive=recursive)
        return [(source, os.fsdecode(target)) for source, target in uploads]
    downloads = download_pairs(invocation, paths, destination.path, recursive=recursive)
    return [(os.fsdecode(source), target) for source, target in downloads]


def transfer_files(
    invocation: Invocation, pairs: Sequence[tuple[str, str]], options: TransferOptions, *, to_remote: bool
) -> Summary:
    """Upload the (source, destination) pairs if `to_remote` is set, and otherwise download them."""
    if to_remote:
        return invocation.namenode.upload([(source, os.fsencode(target)) for source, target in pairs], options)
    return invocation.namenode.download([(os.fsencode(source), target) for source, target in pairs], options)


def _copy_within(args: argparse.Namespace, invocation: Invocation, sources: Sequence[str], destination: str) -> None:
    pairs = destination_pairs(
        expand_for_write(invocation, sources, whole=args.recursive),
        destination,
        remote_is_directory(invocation),
        source_is_directory=remote_source_is_directory(invocation) if args.recursive else None,
    )
    with counting(invocation, args) as transfer:
        pace = Tally(None, args.bwlimit).pace
        for source, target in pairs:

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
