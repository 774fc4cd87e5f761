"""The `dfs fsck` command: check the metadata and count the replicas of every block."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation


def _configure(parser: argparse.ArgumentParser) -> None:
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    health = invocation.namenode.fsck()
    invocation.failed = invocation.failed or not health.healthy
    if args.json:
        invocation.json(health.as_json())
        return
    for problem in health.problems:
        places = [invocation.name(problem.path)] if problem.path else []
        places += [f"block {problem.block}"] if problem.block else []
        invocation.line(": ".join([problem.kind, *places, problem.detail]))
    left_out = health.problem_count - len(health.problems)
    if left_out > 0:
        invocation.line(f"... and {left_out} more")
    verdict = "healthy" if health.healthy else f"{health.problem_count} problems"
    invocation.line(f"{health.inodes} files and directories, {health.blocks} blocks: {verdict}")


COMMAND = Command(
    examples="""\
  dfs fsck && echo all is well

The exit status is 1 if something is missing or broken. "lost" names each file that cannot be read in full now, and the
unreachable datanodes that hold the rest. "misplaced" is a block whose replicas could be in more failure domains.""",
    configure=_configure,
    run=_run,
)
