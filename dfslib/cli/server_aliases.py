"""`dfs master`, which other file systems have: print the equivalent DFS command."""

from __future__ import annotations

import argparse
import shlex
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError

_OPTIONS: Final = (("--host", "ip"), ("--port", "port"), ("--data-dir", "name"))


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-ip", "--ip", metavar="HOST", help="--host")
    parser.add_argument("-p", "--port", metavar="PORT", help="--port")
    parser.add_argument("-n", "--name", metavar="DIR", help="--data-dir")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    given = {option: getattr(args, name) for option, name in _OPTIONS if getattr(args, name) is not None}
    given.setdefault("--data-dir", "./namenode")
    words = ["dfs", "namenode", *(word for pair in given.items() for word in pair)]
    raise UsageError(f"a master is called namenode here: {shlex.join(words)}")


COMMAND = Command(
    examples="""\
  dfs namenode --data-dir ./n1 --port 8180
  dfs datanode --data-dir ./d1 --port 8181 --namenode localhost:8180""",
    configure=_configure,
    run=_run,
)
