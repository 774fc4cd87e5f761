"""The `dfs mv` command: move or rename files, within DFS or to and from local disks."""

from __future__ import annotations

import argparse
import errno
import os
from collections.abc import Sequence
from contextlib import suppress

from dfslib.cli.command import Command
from dfslib.cli.cp import classify_arguments, transfer_files, transfer_pairs
from dfslib.cli.destinations import destination_pairs, remote_is_directory, remote_source_is_directory
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import SidedPath, either_path, expand_for_removal, with_local_hint
from dfslib.cli.transferring import Transfer, add_transfer_arguments, counting, transferring


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("sources", metavar="SRC", type=either_path, nargs="+", help="local if only DST has dfs:")
    parser.add_argument(
        "destination", metavar="DST", type=either_path, help="existing directory, or the new name of a single source"
    )
    parser.add_argument("-n", "--no-clobber", action="store_true", help="do not overwrite existing files")
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    sources, destination = classify_arguments(invocation, args.sources, args.destination)
    if sources[0].is_remote != destination.is_remote:
        _move_across(args, invocation, sources, destination)
        return
    pairs = destination_pairs(
        expand_for_removal(invocation, [source.path for source in sources], whole=True),
        destination.path,
        remote_is_directory(invocation),
        source_is_directory=remote_source_is_directory(invocation),
    )
    if not args.no_clobber:
        _require_distinct_destinations(pairs)
    with counting(invocation, args) as transfer:
        for source, target in pairs:
            try:
                _rename(invocation, transfer, source, target, replace=not args.no_clobber)
            except OSError as error:
                transfer.fail(with_local_hint(invocation, error, source))


def _require_distinct_destinations(pairs: Sequence[tuple[str, str]]) -> None:
    """Raise FileExistsError if two sources have the same destination, since the second move would destroy the first."""
    taken: dict[str, str] = {}
    for source, target in pairs:
        if (first := taken.setdefault(target, source)) != source:
            raise FileExistsError(errno.EEXIST, f"both {first} and {source} would be moved to this path", target)


def _links_to(invocation: Invocation, source: str, target: str) -> bool:
    """Return whether `source` is a symbolic link to the file at `target`."""
    dfs = invocation.namenode
    try:
        return dfs.lstat(source).is_symlink and dfs.lstat(target).ino == dfs.stat(source).ino
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES):
            raise
        return False


def _rename(invocation: Invocation, transfer: Transfer, source: str, target: str, *, replace: bool) -> None:
    """Rename within DFS. Across the border of an export or a project, copy, verify and remove the source instead."""
    dfs = invocation.namenode
    if replace and _links_to(invocation, source, target):
        raise FileExistsError(errno.EEXIST, f"{source} is a link to this file and would overwrite it", target)
    try:
        transfer.count(source, dfs.rename(source, target, replace=replace).size)
        return
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
    if not replace:
        with suppress(FileNotFoundError):
            dfs.lstat(target)
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), target)
    from dfslib.client.trees.moving import remove_copied, require_no_link  # a plain rename does not need these
    from dfslib.client.trees.remote_side import RemoteSide

    dfs.lstat(source)  # a missing source must fail, not be copied as empty
    a, b, failed = RemoteSide(dfs.transport, source), RemoteSide(dfs.transport, target), transfer.failed
    require_no_link(a, b)
    transfer.add(dfs.copy_within(source, target, transfer.options._replace(archive=True)))
    if transfer.failed == failed:
        remove_copied(a, b, transfer.options)


def _move_across(
    args: argparse.Namespace, invocation: Invocation, sources: Sequence[SidedPath], destination: SidedPath
) -> None:
    """Move between DFS and a local disk. Each source is removed once it is copied, even if a later one fails."""
    from dfslib.client.trees.local_side import LocalSide
    from dfslib.client.trees.moving import remove_copied, require_no_link  # a move within DFS does not need these
    from dfslib.client.trees.remote_side import RemoteSide

    pairs = transfer_pairs(invocation, sources, destination, recursive=True)
    if not args.no_clobber:
        _require_distinct_destinations(pairs)
    with transferring(invocation, "mv", args) as transfer:
        options = transfer.options = transfer.options._replace(archive=True)
        for source, target in pairs:
            remote, local = (target, source) if destination.is_remote else (source, target)
            sides = LocalSide(local), RemoteSide(invocation.namenode.transport, remote)
            a, b = sides if destination.is_remote else sides[::-1]
            try:
                if args.no_clobber and b.status("") is not None:
                    raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), target)
                require_no_link(a, b)
                failed = transfer.failed
                transfer.add(transfer_files(invocation, [(source, target)], options, to_remote=destination.is_remote))
                if transfer.failed == failed:
                    remove_copied(a, b, options)
            except OSError as error:
                transfer.fail(error)


COMMAND = Command(
    examples="""\
  dfs mv /notes.txt /old-notes.txt
  dfs mv /a /b /archive
  dfs mv photos dfs:/                     from a local disk
  dfs mv dfs:/photos /mnt/disk            to a local disk

Within DFS, each source is renamed atomically. To or from a local disk, an export or a project, it is copied as with
cp -a. The source is removed only after both sides are read back and compared, so an interruption loses nothing.""",
    configure=_configure,
    run=_run,
)
