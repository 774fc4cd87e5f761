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
    rows = [["MODIFIED", "SIZE", "SNAPSHOT", "UNTIL", "BY", "READ AT"]]
    for version in found.versions:
        size, snapshot = size_of(version, is_human=args.human), on_one_line(version.snapshot or "(live)")
        modified = format_time(version.info.mtime)
        rows.append([modified, size, snapshot, end_of(version), author_of(version), on_one_line(version.source)])
    invocation.lines(align(rows, "lrllll"))
    if found.more:
        invocation.write_error(f"dfs: only the newest {len(found.versions)} versions are shown")


def size_of(version: Version, *, is_human: bool) -> str:
    """Format the size of a file or of the files in a directory, or the type of anything else."""
    if (contents := version.contents) is None and not version.info.is_file:
        return version.info.type
    size = version.info.size if contents is None else contents.bytes
    return (human(size) if is_human else str(size)) + ("+" if contents is not None and contents.partial else "")


def end_of(version: Version) -> str:
    """Format when and how a version stopped being live, or when a snapshot last saw it."""
    if version.removal is not None:
        return f"{format_time(version.removal.time_ns / 1e9)} {version.removal.reason}"
    return "-" if version.snapshot_ns is None else f"{format_time(version.snapshot_ns / 1e9)} last seen"


def author_of(version: Version) -> str:
    """Format who deleted or replaced a version, and from where."""
    if (removal := version.removal) is None:
        return "-"
    token = removal.token_name or removal.token
    who = token or "anonymous" if removal.uid is None else f"uid {removal.uid}" + (token and f" ({token})")
    words = [
        removal.user or who,
        removal.mount and f"on {removal.mount}",
        removal.address and f"from {removal.address}",
    ]
    return on_one_line(" ".join(filter(None, words)))


COMMAND = Command(
    examples="""\
  dfs history /team/report.odt
  dfs get /team/.snapshots/@4711/report.odt                  download a version, from its READ AT
  dfs undelete /team/report.odt --snapshot @4711 --force     replace the file with it

The list is newest first. @ID is what was kept when the path was deleted or replaced, and any other name is a snapshot.
The size of a directory is that of its files; + means that there are more than were counted.""",
    configure=_configure,
    run=_run,
)
