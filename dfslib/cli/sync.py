"""The `dfs sync` command: update a directory to match another, in DFS or on a local disk."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Final

from dfslib.cli import snapshot_locks
from dfslib.cli.arguments import period
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import SCHEME, any_cluster_destination, any_cluster_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.transferring import Transfer, add_archive_argument, add_transfer_arguments, counting, transferring
from dfslib.cli.tree_pairs import add_selection_arguments, selection_of, two_trees

if TYPE_CHECKING:
    from dfslib.client.trees.carrying import Summary
    from dfslib.client.trees.copier import Mirroring
    from dfslib.client.trees.sides import Side

_TTL_DAYS: Final = 15
"""A weekly backup stays incremental even if one run is missed."""
_KEEP_DAYS: Final = 60
"""Hourly backups then stay below the number of snapshots that an --rw token may create."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "a", metavar="A", type=any_cluster_path, help="source: dfs:/x is in DFS, any other path is local"
    )
    parser.add_argument("b", metavar="B", type=any_cluster_destination, help="destination; created if missing")
    add_archive_argument(parser)
    parser.add_argument("--delete", action="store_true", help="remove files from B that are not in A")
    parser.add_argument("-n", "--dry-run", action="store_true", help="show the changes without making them")
    parser.add_argument(
        "-c", "--checksum", action="store_true", help="compare files of equal size by content, not by time"
    )
    parser.add_argument("-f", "--force", action="store_true", help="with --delete: proceed even if A is empty")
    parser.add_argument(
        "--snapshot", action="store_true", help="copy a new snapshot of A, and on later runs only what has changed"
    )
    parser.add_argument(
        "--ttl", metavar="TIME", type=period, help=f"with --snapshot: lifetime of A's snapshot (default: {_TTL_DAYS}d)"
    )
    parser.add_argument(
        "--keep",
        metavar="TIME",
        type=period,
        help=f"with --snapshot: lifetime of the snapshot left at B, if B is in DFS (default: {_KEEP_DAYS}d)",
    )
    parser.add_argument(
        "--lock",
        metavar="TIME",
        type=period,
        help="with --snapshot: lock the snapshot left at B, so that no token can delete it; needs an admin token for B",
    )
    add_selection_arguments(parser)
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if problem := _usage_error(args):
        raise UsageError(problem)
    snapshot_locks.confirm(args.lock, invocation, is_confirmed=args.dry_run)
    a, b = two_trees(invocation, args.a, args.b, may_be_new=True, lists_xattrs=args.archive)
    from dfslib.client.trees.comparing import Reading  # imported late to keep --help fast
    from dfslib.client.trees.copier import EmptySource, Mirroring

    changes: list[dict[str, str]] = []

    def show(verb: str, path: str, is_directory: bool) -> None:
        if args.json:
            changes.append({"change": verb, "path": path})
        else:
            invocation.line(f"{verb:6} {invocation.name(path or '.')}{'/' * is_directory}")

    reading = Reading.ALWAYS if args.checksum else Reading.NEVER
    mirroring = Mirroring(args.delete, args.force, reading, selection_of(args), show if args.dry_run else None)
    with counting(invocation, args) if args.dry_run else transferring(invocation, "sync", args) as transfer:
        transfer.options = transfer.options._replace(follow_sources=True, skip_equal=True)
        try:
            summary = (
                _back_up(args, invocation, (a, b), transfer, mirroring)
                if args.snapshot
                else _copy((a, b), transfer, mirroring)
            )
        except EmptySource:
            invocation.complain(
                f"{args.a} is empty: --delete would remove everything in {args.b}; add -f to allow that"
            )
            raise SystemExit(1) from None
        transfer.add(summary)
        if args.dry_run:
            transfer.shows_summary = False
            transfer.more["changes"] = changes
            return
        transfer.more["deleted"] = summary.deleted
        if summary.has_spared:
            invocation.complain("nothing was deleted, because some files could not be read or copied")


def _usage_error(args: argparse.Namespace) -> str:
    if not args.snapshot:
        return "--ttl, --keep and --lock require --snapshot" if args.ttl or args.keep or args.lock else ""
    if not args.a.startswith(SCHEME):  # otherwise /backup would be in DFS too, and be lost with it
        return "--snapshot needs a source in DFS: begin it with dfs:, as in dfs:/team"
    if (args.keep or args.lock) and not args.b.startswith(SCHEME):
        option = "--keep" if args.keep else "--lock"
        return f"{option} needs a destination in DFS: a local disk keeps only the latest state"
    if args.keep and args.lock and args.keep < args.lock:
        return "--keep is shorter than --lock, but a locked snapshot cannot expire"
    return ""


def _copy(sides: tuple[Side, Side], transfer: Transfer, mirroring: Mirroring) -> Summary:
    from dfslib.client.trees.backup_state import mark_incomplete
    from dfslib.client.trees.copier import copy_trees

    if mirroring.on_change is None:
        mark_incomplete(sides[1])
    return copy_trees([sides], transfer.options, mirroring)


def _back_up(
    args: argparse.Namespace, invocation: Invocation, sides: tuple[Side, Side], transfer: Transfer, mirroring: Mirroring
) -> Summary:
    from dfslib.cli.snapshot import warn_of_exports
    from dfslib.client.trees.backing_up import Backup, back_up
    from dfslib.client.trees.remote_side import RemoteSide
    from dfslib.client.trees.selection import Rule

    a, b = sides
    assert isinstance(a, RemoteSide)

    def notify(text: str) -> None:
        if not invocation.quiet:
            invocation.write_error(f"dfs: {on_one_line(text)}")

    backup = Backup(
        [Rule(*rule) for rule in args.rules],
        args.ttl or _TTL_DAYS * 86400,
        args.keep or _KEEP_DAYS * 86400,
        notify,
        lambda made: warn_of_exports(made, invocation),
        args.lock,
    )
    outcome = back_up(a, b, transfer.options, mirroring, backup)
    saved = outcome.saved
    transfer.more.update(comparison=outcome.comparison, snapshot=outcome.snapshot, saved_as=saved and saved.name)
    if saved is not None and args.lock:
        transfer.more["locked_until_ns"] = saved.locked_until_ns
        snapshot_locks.report(saved, invocation)
    return outcome.summary


COMMAND = Command(
    examples="""\
  dfs sync site dfs:/site                 copy new and changed files
  dfs sync --delete site dfs:/site        also remove files that are not in site
  dfs sync -n --delete dfs:/site site     preview the opposite direction
  dfs sync -a --snapshot --delete dfs:/ /backup      a faithful backup of one moment, if run as root
  dfs sync -a --snapshot dfs:/team dfs://offsite/team      to another cluster, after dfs login offsite
  dfs sync --exclude .git --exclude '*.o' src dfs:/src

Files with the same size and time count as equal, so a second run copies only what is left. --delete removes files only
after everything was read and copied, except for those in the way of a copy. It never removes excluded files.

With --snapshot, later runs visit only what the snapshots' diff names; add --checksum to verify all of B. A source
dfs:DIR/.snapshots/NAME uses that snapshot. In dfs://HOST/PATH, HOST is a host, HOST:PORT or the name of a profile.

The first matching --include or --exclude decides. Unmatched files are included, unless the last rule is an --include.
'*.o' matches at any depth, '/build' only at the top, 'docs/**' everything below docs, and 'tmp/' only directories.""",
    configure=_configure,
    run=_run,
)
