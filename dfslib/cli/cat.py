"""The `dfs cat` command: write files to standard output."""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Sequence

from dfslib.cli.arguments import byte_range
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import expand_for_read, remote_path
from dfslib.client.parallel import Tally


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+", help="file in DFS; - is standard input")
    parser.add_argument(
        "--range", metavar="A-B", type=byte_range, default=(0, None), help="print only bytes A to B: 0-99, 100-, -10"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if "-" in args.paths and args.range != (0, None):
        raise UsageError("--range applies only to files in DFS, not to standard input")
    write_out(args.paths, invocation, *args.range)


class _Output:
    """Standard output with an optional rate limit."""

    def __init__(self, invocation: Invocation, rate_bytes_s: int | None) -> None:
        self._invocation = invocation
        self._tally = Tally(None, rate_bytes_s)

    def write(self, data: bytes) -> None:
        self._invocation.write(data)
        self._tally.pace(len(data))


def write_out(
    paths: Sequence[str],
    invocation: Invocation,
    start: int = 0,
    end: int | None = None,
    rate_bytes_s: int | None = None,
) -> None:
    """Write the bytes `[start:end]` of each file to standard output."""
    output = _Output(invocation, rate_bytes_s)
    for word in paths:
        if word == "-":
            with invocation.reporting():
                shutil.copyfileobj(sys.stdin.buffer, invocation)
            continue
        for path in expand_for_read(invocation, [word]):
            with invocation.reporting():
                invocation.namenode.cat(path, output, start=start, end=end)


COMMAND = Command(
    examples="""\
  dfs cat /notes.txt
  dfs cat /logs/1 /logs/2 | sort
  dfs cat --range 0-99 /notes.txt         the first 100 bytes
  date | dfs cat /head - /tail""",
    configure=_configure,
    run=_run,
)
