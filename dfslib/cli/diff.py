"""`dfs diff`."""

from __future__ import annotations

import argparse
import stat

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import either_path
from dfslib.cli.tree_pairs import add_selection_arguments, selection_of, two_trees


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "a", metavar="A", type=either_path, help="file or directory: dfs:/x is of DFS, another one local"
    )
    parser.add_argument("b", metavar="B", type=either_path, help="what it is compared with")
    parser.add_argument(
        "-c", "--checksum", action="store_true", help="also read files that have the same size and time"
    )
    add_selection_arguments(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    a, b = two_trees(invocation, args.a, args.b, may_be_new=False)
    from dfslib.client.trees.comparing import Kind, Options, Reading, compare

    found = a.status("", follow=True)
    is_file = found is not None and not stat.S_ISDIR(found.st_mode)
    reading = Reading.ALWAYS if args.checksum or is_file else Reading.UNSURE
    outcome = compare(a, b, Options(reading, selection_of(args), on_error=invocation.report))
    told = outcome.differences
    invocation.failed = invocation.failed or bool(told)
    if args.json:
        invocation.json([{"path": step.path, "difference": step.kind.value} for step in told])
        return
    said = "\0"  # no path has one
    for step in told:
        if step.path.startswith(said):
            continue  # what is in a directory that the other side does not have
        if step.kind is not Kind.CONTENT:
            said = f"{step.path}/"
        if step.kind in (Kind.ONLY_A, Kind.ONLY_B):
            invocation.line(f"only in {args.a if step.kind is Kind.ONLY_A else args.b}: {invocation.name(step.path)}")
        else:
            invocation.line(f"differ: {invocation.name(step.path) if step.path else f'{args.a} and {args.b}'}")


COMMAND = Command(
    examples="""\
  dfs diff site dfs:/site
  dfs diff dfs:/projects dfs:/archive/projects
  dfs diff --checksum --exclude .git src dfs:/src

Contents of two files are compared. In directories they are where sizes are the same and times are not, with --checksum
always. Modes and times are not compared. The exit status is 1 where anything differs.""",
    configure=_configure,
    run=_run,
)
