"""The `dfs backup` command: save the cluster's metadata to a file."""

from __future__ import annotations

import argparse
import sys
from typing import TYPE_CHECKING

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import local_destination
from dfslib.cli.progress_bar import progress_bar
from dfslib.cli.sizes import human
from dfslib.cli.status import format_time
from dfslib.client.special_files import is_special, resolved

if TYPE_CHECKING:
    from dfslib.client.results import BackupInfo


def describe_backup(backup: BackupInfo) -> str:
    """Summarize a backup in one line: `1,234 files as of 2026-12-20 03:00:00, commit 5678 of cluster 3f2a…, 60K`."""
    files = "1 file" if backup.files == 1 else f"{backup.files:,} files"
    commit = f"commit {backup.commit} of cluster {backup.cluster_id}"
    return f"{files} as of {format_time(backup.time)}, {commit}, {human(backup.bytes)}"


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "file", metavar="FILE", type=local_destination, help="local file to create; - is standard output"
    )
    parser.add_argument("-f", "--force", action="store_true", help="overwrite an existing file")
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    to_output = args.file == "-" or is_special(resolved(args.file))
    if to_output and (args.json or (args.file == "-" and invocation.on_terminal)):
        raise UsageError("a backup is binary: write it to a pipe or a file; --json requires a regular file")
    with progress_bar(invocation, "backup") as progress:
        target = sys.stdout.buffer if args.file == "-" else args.file
        backup = invocation.namenode.backup(target, force=args.force, progress=progress)
    if args.json:
        invocation.json({name: value for name, value in backup.as_json().items() if name != "newer"})
    elif not (to_output or invocation.quiet):
        invocation.line(f"{invocation.name(args.file)}: {describe_backup(backup)}")


COMMAND = Command(
    examples="""\
  dfs backup dfs-metadata.backup
  dfs backup - | ssh other-host 'cat > dfs-metadata.backup'
  dfs backup "/backups/dfs-$(date +%F)"        a daily backup

A backup holds names, attributes and block lists, but no file contents. FILE appears only when it is complete and
verified. To load it into an empty namenode, run dfs restore FILE.""",
    configure=_configure,
    run=_run,
)
