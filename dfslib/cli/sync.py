"""`dfs sync`."""

from __future__ import annotations

import argparse
import stat
from typing import TYPE_CHECKING, Any

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import either_path
from dfslib.cli.transferring import Transfer, add_transfer_arguments, transferring
from dfslib.cli.tree_pairs import add_selection_arguments, selection_of, two_trees

if TYPE_CHECKING:
    from dfslib.client.trees.comparing import Outcome
    from dfslib.client.trees.syncing import Plan


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("a", metavar="A", type=either_path, help="the source: dfs:/x is of DFS, another one local")
    parser.add_argument("b", metavar="B", type=either_path, help="what becomes equal to it; made where it is missing")
    parser.add_argument("--delete", action="store_true", help="also remove from B what A does not have")
    parser.add_argument("-n", "--dry-run", action="store_true", help="only say what would be done")
    parser.add_argument(
        "-c", "--checksum", action="store_true", help="read files of one size on both sides, whatever their times"
    )
    parser.add_argument("-f", "--force", action="store_true", help="with --delete: also where A is empty")
    add_selection_arguments(parser)
    add_transfer_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    a, b = two_trees(invocation, args.a, args.b, may_be_new=True)
    from dfslib.client.trees.comparing import Options, Reading, compare  # a fifth of a second, which help does not take
    from dfslib.client.trees.syncing import Syncer, plan

    with transferring(invocation, "sync", args) as transfer:
        reading = Reading.ALWAYS if args.checksum else Reading.NEVER
        jobs, rate = transfer.options.jobs, transfer.options.rate_bytes_s
        options = Options(reading, selection_of(args), jobs=jobs, on_error=transfer.fail, rate_bytes_s=rate)
        outcome = compare(a, b, options)
        unread = transfer.failed > 0
        todo = plan(outcome, delete=args.delete and not unread)
        if _would_empty(outcome, todo) and not args.force:
            invocation.complain(f"{args.a} is empty: --delete would remove all that is in {args.b}; with -f it does")
            raise SystemExit(1)
        transfer.skipped = len(outcome.equal)
        syncer = Syncer(invocation.namenode, a, b, transfer.options._replace(keep_modes=True))
        if args.dry_run:
            syncer.refuse(todo)
            _show(invocation, todo, transfer)
            return
        syncer.run(todo, outcome.directories)
        transfer.more["deleted"] = syncer.deleted
        if args.delete and (unread or syncer.has_spared):
            invocation.complain("nothing was deleted, as not everything could be read and copied")


def _would_empty(outcome: Outcome, todo: Plan) -> bool:
    """Most often a disk that is not mounted, or the wrong direction."""
    return bool(todo.delete) and not outcome.equal and set(outcome.directories) <= {""} and not todo.copy


def _show(invocation: Invocation, todo: Plan, transfer: Transfer) -> None:
    steps = todo.steps()
    transfer.is_told = False
    if transfer.as_json:
        changes: list[dict[str, Any]] = [{"change": verb, "path": step.path} for verb, step in steps]
        transfer.more["changes"] = changes
        return
    for verb, step in steps:
        is_directory = any(found is not None and stat.S_ISDIR(found.st_mode) for found in (step.a, step.b))
        invocation.line(f"{verb:6} {invocation.name(step.path or '.')}{'/' * is_directory}")


COMMAND = Command(
    examples="""\
  dfs sync site dfs:/site                 B gets what is new or changed in A
  dfs sync --delete site dfs:/site        and loses what A does not have
  dfs sync -n --delete dfs:/site site     what that would do, the other way
  dfs sync --exclude .git --exclude '*.o' src dfs:/src

Files of the same size and time are taken for equal. Run again, it does only what is left. Nothing is deleted before
all is copied, but for what is in the way of a copy; nor where anything could not be read, nor what is excluded.

The first --include or --exclude that matches decides; what none matches is taken, unless the last one is an --include.
'*.o' is a name anywhere, '/build' one at the top, 'docs/**' all below docs, 'tmp/' directories alone.""",
    configure=_configure,
    run=_run,
)
