"""The `dfs restore` command: restore an empty namenode's metadata from the datanodes or a backup."""

from __future__ import annotations

import argparse
import sys
import time
from typing import TYPE_CHECKING

from dfslib.cli.arguments import local_name
from dfslib.cli.backup import describe_backup
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.key_options import add_key_options, use_key
from dfslib.cli.login import add_setup_code
from dfslib.cli.status import describe_metadata
from dfslib.client.special_files import is_special, resolved

if TYPE_CHECKING:
    from dfslib.client.results import ClusterStatus


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "file",
        metavar="FILE",
        type=local_name,
        nargs="?",
        help="a file from dfs backup (default: the metadata archive on the datanodes)",
    )
    parser.add_argument("--from", dest="source", metavar="URL", help="datanode to restore from (default: the newest)")
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    add_setup_code(parser)
    add_key_options(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    use_key(args, invocation)
    if args.file is not None and args.source is not None:
        raise UsageError("give either FILE or --from, not both")
    if args.file is not None and (args.file == "-" or is_special(resolved(args.file))):
        raise UsageError("cannot restore from a stream, because the backup is read twice: save it to a file first")
    if not args.yes and not sys.stdin.isatty():
        raise UsageError("restore needs confirmation: run it on a terminal, or add --yes")
    before = invocation.namenode.status()
    _print_metadata_state(invocation, before)
    if before.cluster_id:  # an empty namenode has no cluster id and counts no datanode as alive
        alive = sum(node.state == "alive" for node in before.nodes)
        invocation.line(f"cluster {before.cluster_id}: {alive} datanodes alive")
    if args.file is not None:
        backup = invocation.namenode.check_backup(args.file)
        invocation.line(f"{invocation.name(args.file)}: {describe_backup(backup)}")
        if backup.newer:
            invocation.line(backup.newer)
    invocation.flush()
    where = invocation.name(args.file) if args.file is not None else args.source or "the newest archive"
    if not args.yes and not invocation.confirmed(f"Restore the metadata from {where}? Later changes are lost. [y/N] "):
        invocation.complain("nothing was restored")
        return
    if args.file is None:
        _print_metadata_state(invocation, invocation.namenode.restore(args.source))
    else:
        _print_metadata_state(invocation, invocation.namenode.restore(file=args.file, older=True))
    invocation.line("Check the files and `dfs fsck`, then run `dfs release`.")


def _print_metadata_state(invocation: Invocation, status: ClusterStatus) -> None:
    invocation.lines(describe_metadata(status.metadata, time.time()))


COMMAND = Command(
    examples="""\
  dfs status                         show whether a restore is needed, and the archives found
  dfs restore
  dfs restore --from http://10.0.0.7:8181 --yes
  dfs restore dfs-metadata.backup    restore a file from dfs backup

Changes made after the time shown are lost. Nothing is deleted from the datanodes until dfs release.""",
    configure=_configure,
    run=_run,
)
