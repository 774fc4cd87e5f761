"""`dfs sync`."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import either_path
from dfslib.cli.transferring import add_archive_argument, add_transfer_arguments, counting, transferring
from dfslib.cli.tree_pairs import add_selection_arguments, selection_of, two_trees


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("a", metavar="A", type=either_path, help="the source: dfs:/x is of DFS, another one local")
    parser.add_argument("b", metavar="B", type=either_path, help="what becomes equal to it; made where it is missing")
    add_archive_argument(parser)
    parser.add_argument("--delete", action="store_true", help="also remove from B what A does not have")
    parser.add_argument("-n", "--dry-run", action="store_true", help="only say what would be done")
    parser.add_argument(
        "-c", "--checksum", action="store_true", help="read files of one size on both sides, whatever their times"
    )
    parser.add_argument("-f", "--force", action="store_true", help="with --delete: also where A is empty")
    add_selection_arguments(parser)
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    a, b = two_trees(invocation, args.a, args.b, may_be_new=True, lists_xattrs=args.archive)
    from dfslib.client.trees.comparing import Reading  # help does not load the client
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
            invocation.complain(f"{args.a} is empty: --delete would remove all that is in {args.b}; with -f it does")
            raise SystemExit(1) from None
        transfer.add(summary)
        if args.dry_run:
            transfer.is_told = False
            transfer.more["changes"] = changes
            return
        transfer.more["deleted"] = summary.deleted
        if summary.has_spared:
            invocation.complain("nothing was deleted, as not everything could be read and copied")


COMMAND = Command(
    examples="""\
  dfs sync site dfs:/site                 B gets what is new or changed in A
  dfs sync --delete site dfs:/site        and loses what A does not have
  dfs sync -n --delete dfs:/site site     what that would do, the other way
  dfs sync -a --delete dfs:/ /backup      a faithful backup, if run as root
  dfs sync --exclude .git --exclude '*.o' src dfs:/src

Files of the same size and time are taken for equal. Run again, it does only what is left. Nothing is deleted before
all is copied, but for what is in the way of a copy; nor where anything could not be read, nor what is excluded.

The first --include or --exclude that matches decides; what none matches is taken, unless the last one is an --include.
'*.o' is a name anywhere, '/build' one at the top, 'docs/**' all below docs, 'tmp/' directories alone.""",
    configure=_configure,
    run=_run,
)
