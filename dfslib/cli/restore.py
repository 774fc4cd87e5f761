"""`dfs restore`."""

from __future__ import annotations

import argparse
import sys
import time
from typing import TYPE_CHECKING

from dfslib.cli.arguments import local_name
from dfslib.cli.backup import described
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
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
        help="a backup; default: the copies that datanodes have",
    )
    parser.add_argument("--from", dest="source", metavar="URL", help="of one datanode; default: who has the latest")
    parser.add_argument("--yes", action="store_true", help="do not ask")
    add_setup_code(parser)
    add_key_options(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    use_key(args, invocation)
    if args.file is not None and args.source is not None:
        invocation.complain("either a FILE or --from says what is restored, not both")
        raise SystemExit(2)
    if args.file is not None and (args.file == "-" or is_special(resolved(args.file))):
        invocation.complain("a backup is read twice, to be checked and to be restored: store it as a file first")
        raise SystemExit(2)
    if not args.yes and not sys.stdin.isatty():
        invocation.complain("restore asks before it begins; where nobody can be asked, give --yes")
        raise SystemExit(2)
    before = invocation.namenode.status()
    _tell(invocation, before)
    if before.cluster_id:  # an empty namenode has none, and counts no datanode as alive however many have come
        alive = sum(node.state == "alive" for node in before.nodes)
        invocation.line(f"cluster {before.cluster_id}: {alive} datanodes alive")
    if args.file is not None:
        backup = invocation.namenode.check_backup(args.file)
        invocation.line(f"{invocation.name(args.file)}: {described(backup)}")
        if backup.newer:
            invocation.line(backup.newer)
    invocation.flush()
    where = invocation.name(args.file) if args.file is not None else args.source or "the datanode that has the latest"
    if not args.yes and not invocation.confirmed(f"Restore the metadata from {where}? Later changes are lost. [y/N] "):
        invocation.complain("nothing was restored")
        return
    if args.file is None:
        _tell(invocation, invocation.namenode.restore(args.source))
    else:
        _tell(invocation, invocation.namenode.restore(file=args.file, older=True))
    invocation.line("Look at the files and at `dfs fsck`; then `dfs release`.")


def _tell(invocation: Invocation, status: ClusterStatus) -> None:
    for line in describe_metadata(status.metadata, time.time()):
        invocation.line(line)


COMMAND = Command(
    examples="""\
  dfs status                         tells whether the namenode waits for this, and what it found
  dfs restore
  dfs restore --from http://10.0.0.7:8181 --yes
  dfs restore dfs-metadata.backup    what dfs backup has made

Changes after the moment that is shown are lost. Nothing is deleted from the datanodes until dfs release.""",
    configure=_configure,
    run=_run,
)
