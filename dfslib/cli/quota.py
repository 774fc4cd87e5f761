"""The `dfs quota` command: set, list and remove the quotas of projects."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import remote_path
from dfslib.cli.project import add_project_arguments, report, show
from dfslib.units import parse_size

if TYPE_CHECKING:
    from dfslib.client.administration import Limit


def size_limit(text: str) -> Limit:
    if text.lower() == "none":
        return "none"
    try:
        size = parse_size(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r} {error}, or none") from None
    if not size:
        raise argparse.ArgumentTypeError("must be more than 0; to remove the limit, use none")
    return size


def _count(text: str) -> Limit:
    if text.lower() == "none":
        return "none"
    if not (text.isascii() and text.isdigit() and int(text)):
        raise argparse.ArgumentTypeError(f"{text!r} must be a whole number above 0, or none")
    return int(text)


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=("set", "ls", "rm"), metavar="set|ls|rm", help="see the examples")
    parser.add_argument("path", metavar="DIR", nargs="?", type=remote_path, help="a directory")
    parser.add_argument("size", metavar="SIZE", nargs="?", type=size_limit, help="set: a size such as 100G, or none")
    parser.add_argument("--files", metavar="N", type=_count, help="set: the most files and directories, or none")
    add_project_arguments(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    has_limit = args.size is not None or args.files is not None
    if args.action == "set":
        if args.path is None or not has_limit:
            raise UsageError("usage: dfs quota set DIR [SIZE] [--files N], with at least one limit")
        project = invocation.namenode.set_quota(args.path, args.size, args.files, parents=args.parents)
        report(project, args, invocation)
    elif has_limit or args.parents:
        raise UsageError("SIZE, --files and --parents apply only to: dfs quota set")
    elif args.action == "ls":
        projects = invocation.namenode.projects(args.path or "/")
        show([one for one in projects if one.max_bytes or one.max_files], args, invocation, "quotas")
    elif args.path is None:
        raise UsageError("usage: dfs quota rm DIR")
    else:
        report(invocation.namenode.remove_quota(args.path), args, invocation)


COMMAND = Command(
    examples="""\
  dfs quota set /team 100G
  dfs quota set /team --files 1000000     a limit that is not given stays
  dfs quota ls
  dfs quota rm /team                      the directory stays a project

Setting a quota makes the directory a project (dfs project), while it stays in use. SIZE counts file data without
replicas. A write that does not fit fails with "Disk quota exceeded". Changing a quota needs an admin token.
HISTORY is the deleted and overwritten data that versions and snapshots hold. It counts in USED only as far as snapshots
that were taken without an admin token hold it.""",
    configure=_configure,
    run=_run,
)
