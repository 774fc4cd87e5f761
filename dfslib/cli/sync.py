"""The `dfs sync` command: update a directory to match another, in DFS or on a local disk."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import either_path
from dfslib.cli.transferring import add_archive_argument, add_transfer_arguments, counting, transferring
from dfslib.cli.tree_pairs import add_selection_arguments, selection_of, two_trees


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("a", metavar="A", type=either_path, help="source: dfs:/x is in DFS, any other path is local")
    parser.add_argument("b", metavar="B", type=either_path, help="destination; created if missing")
    add_archive_argument(parser)
    parser.add_argument("--delete", action="store_true", help="remove files from B that are not in A")
    parser.add_argument("-n", "--dry-run", action="store_true", help="show the changes without making them")
    parser.add_argument(
        "-c", "--checksum", action="store_true", help="compare files of equal size by content, not by time"
    )
    parser.add_argument("-f", "--force", action="store_true", help="with --delete: proceed even if A is empty")
    add_selection_arguments(parser)
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    a, b = two_trees(invocation, args.a, args.b, may_be_new=True, lists_xattrs=args.archive)
    from dfslib.client.trees.comparing import Reading  # imported late to keep --help fast
    from dfslib.client.trees.copier import EmptySource, Mirroring, copy_trees

    changes: list[dict[str, str]] = []

    def show(verb: str, path: str, is_directory: bool) -> None:
        if args.json:
            changes.append({"change": verb, "path": path})
        else:
            invocation.line(f"{verb:6} {invocation.name(path or '.')}{'/' * is_directory}")

    reading = Reading.ALWAYS if args.checksum else Reading.NEVER
    mirroring = Mirroring(args.delete, args.force, reading, selection_of(args), show if args.dry_run else None)
    with counting(invocation, args) if args.dry_run else transferring(invocation, "sync", args) as transfer:
        try:
            summary = copy_trees([(a, b)], transfer.options._replace(follow_sources=True, skip_equal=True), mirroring)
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


COMMAND = Command(
    examples="""\
  dfs sync site dfs:/site                 copy new and changed files
  dfs sync --delete site dfs:/site        also remove files that are not in site
  dfs sync -n --delete dfs:/site site     preview the opposite direction
  dfs sync -a --delete dfs:/ /backup      a faithful backup, if run as root
  dfs sync --exclude .git --exclude '*.o' src dfs:/src

Files with the same size and time count as equal, so a second run copies only what is left. --delete removes files only
after everything was read and copied, except for those in the way of a copy. It never removes excluded files.

The first matching --include or --exclude decides. Unmatched files are included, unless the last rule is an --include.
'*.o' matches at any depth, '/build' only at the top, 'docs/**' everything below docs, and 'tmp/' only directories.""",
    configure=_configure,
    run=_run,
)
