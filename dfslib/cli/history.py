"""The `dfs history` command: list the versions of a file."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from dfslib.cli.command import Command, add_human, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.sizes import human
from dfslib.cli.status import format_time
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import Version


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("path", metavar="PATH", type=remote_path, help="a file or directory, which may be deleted")
    add_human(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    found = invocation.namenode.history(args.path)
    if args.json:
        invocation.json(found.as_json())
        return
    rows = [["MODIFIED", "SIZE", "SNAPSHOT", "READ AT"]]
    for version in found.versions:
        size = size_of(version, is_human=args.human)
        snapshot = on_one_line(version.snapshot or "(live)")
        rows.append([format_time(version.info.mtime), size, snapshot, on_one_line(version.source)])
    invocation.lines(align(rows, "lrll"))
    if found.more:
        invocation.write_error(f"dfs: only the newest {len(found.versions)} versions are shown")


def size_of(version: Version, *, is_human: bool) -> str:
    """Format the size of a file, or the type of anything else."""
    if not version.info.is_file:
        return version.info.type
    return human(version.info.size) if is_human else str(version.info.size)


COMMAND = Command(
    examples="""\
  dfs history /team/report.odt
  dfs get /team/.snapshots/auto-20270109-143000/report.odt             download a version
  dfs undelete /team/report.odt --snapshot auto-20270109-143000 --force    replace the file with it

Versions come from snapshots, and are listed newest first. One that was replaced between two snapshots is not kept.""",
    configure=_configure,
    run=_run,
)
