"""The `dfs diff` command: compare two files or directories, in DFS or on a local disk."""

from __future__ import annotations

import argparse
import stat

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import any_cluster_path
from dfslib.cli.tree_pairs import add_selection_arguments, selection_of, two_trees


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "a", metavar="A", type=any_cluster_path, help="file or directory: dfs:/x is in DFS, any other path is local"
    )
    parser.add_argument("b", metavar="B", type=any_cluster_path, help="file or directory to compare with A")
    parser.add_argument("-c", "--checksum", action="store_true", help="compare contents even if size and time match")
    add_selection_arguments(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    a, b = two_trees(invocation, args.a, args.b, may_be_new=False)
    from dfslib.client.trees.comparing import Kind, Options, Reading, compare

    found = a.status("", follow=True)
    is_file = found is not None and not stat.S_ISDIR(found.st_mode)
    reading = Reading.ALWAYS if args.checksum or is_file else Reading.UNSURE
    outcome = compare(a, b, Options(reading, selection_of(args), on_error=invocation.report))
    differences = outcome.differences
    invocation.failed = invocation.failed or bool(differences)
    if args.json:
        invocation.json([{"path": step.path, "difference": step.kind.value} for step in differences])
        return
    reported_prefix = "\0"  # matches no path
    for step in differences:
        if step.path.startswith(reported_prefix):
            continue  # inside a directory that was already reported
        if step.kind is not Kind.CONTENT:
            reported_prefix = f"{step.path}/"
        if step.kind in (Kind.ONLY_A, Kind.ONLY_B):
            invocation.line(f"only in {args.a if step.kind is Kind.ONLY_A else args.b}: {invocation.name(step.path)}")
        else:
            invocation.line(f"differ: {invocation.name(step.path) if step.path else f'{args.a} and {args.b}'}")


COMMAND = Command(
    examples="""\
  dfs diff site dfs:/site
  dfs diff dfs:/projects dfs:/archive/projects
  dfs diff dfs:/team dfs://offsite/team      with another cluster; see dfs help sync
  dfs diff --checksum --exclude .git src dfs:/src

Two files are compared by content. Within directories, contents are compared if sizes match but times differ, or always
with --checksum. Differences in mode or time are not reported. The exit status is 1 if anything differs.""",
    configure=_configure,
    run=_run,
)
