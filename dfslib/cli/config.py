"""The `dfs config` command: export and import the cluster's configuration."""

from __future__ import annotations

import argparse
import errno
import sys

from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import local_destination


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=("export", "import"), metavar="export|import", help="see the examples")
    parser.add_argument(
        "file", metavar="FILE", type=local_destination, help="local file; - is standard output or input"
    )
    parser.add_argument("--snapshot", metavar="NAME", help="export: describe the files in this snapshot of /")
    parser.add_argument("-f", "--force", action="store_true", help="export: overwrite an existing file")
    parser.add_argument(
        "--stage",
        type=str.lower,
        choices=("before", "after"),
        help="import: before the files are copied back, or after that (the default)",
    )
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.action == "import":
        _import(args, invocation)
        return
    if args.stage or args.json:
        raise UsageError("--stage and --json apply only to: dfs config import")
    target = sys.stdout.buffer if args.file == "-" else args.file
    invocation.namenode.export_config(target, args.snapshot, force=args.force)


def _import(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.snapshot is not None or args.force:
        raise UsageError("--snapshot and --force apply only to: dfs config export")
    result = invocation.namenode.import_config(sys.stdin.buffer if args.file == "-" else args.file, args.stage)
    if args.json:
        invocation.json(result.as_json())
    else:
        if not invocation.quiet:
            counts = ", ".join(f"{section} {count:,}" for section, count in result.applied.items())
            invocation.line(f"imported: {counts or 'nothing new'}")
        for text in result.skipped:
            invocation.complain(f"skipped {invocation.name(text)}")
    if count := result.skipped_count:
        what = "1 entry was" if count == 1 else f"{count:,} entries were"
        raise OSError(errno.EINVAL, f"{what} skipped, and the others imported: remove the causes and import again")


COMMAND = Command(
    examples="""\
  dfs config export dfs-config.json
  dfs config import dfs-config.json --stage before     on a new cluster; then copy the files back
  dfs config import dfs-config.json

The file has the users, tokens, S3 keys, share links, buckets, ETags, quotas, schedules, volumes and storage policies,
but no file contents. It holds secrets, so keep it private. An import checks the whole file first, adds what the cluster
lacks, and can be repeated. Both need an admin token.""",
    configure=_configure,
    run=_run,
)
