"""The `dfs undelete` command: restore deleted files or older versions."""

from __future__ import annotations

import argparse
import errno

from msgspec.structs import replace

from dfslib.cli.command import Command, add_human, add_json
from dfslib.cli.history import author_of, end_of, size_of
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.moments import moment
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.snapshot import entries, report_missing, snapshot_name
from dfslib.cli.tables import align
from dfslib.wire.snapshots import LOST_DATA


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("path", metavar="PATH", type=remote_path, help="what to restore; patterns are not expanded")
    parser.add_argument("-l", "--list", action="store_true", help="only list what was deleted below the directory")
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--at", metavar="TIME", type=moment, help="restore what the path had at this time")
    source.add_argument("--snapshot", metavar="NAME", type=snapshot_name, help="a snapshot, or an @ID from dfs history")
    parser.add_argument("--to", metavar="PATH", type=remote_path, help="restore to this DFS path instead")
    parser.add_argument("-f", "--force", action="store_true", help="overwrite existing files")
    add_human(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if not args.list:
        _restore(args, invocation)
    elif args.force or any(option is not None for option in (args.at, args.snapshot, args.to)):
        raise UsageError("--list cannot be combined with --at, --snapshot, --to or --force")
    else:
        _list(args, invocation)


def _restore(args: argparse.Namespace, invocation: Invocation) -> None:
    target = "/" + (args.to or args.path).removeprefix("./").lstrip("/")  # shows that it is not a local path
    try:
        done = invocation.namenode.undelete(
            args.path, snapshot=args.snapshot, at=args.at, to=args.to, force=args.force, on_error=invocation.report
        )
    except FileExistsError as error:
        if invocation.namenode.lstat(target).is_dir:
            text = "not restored, a directory is in the way: give the file's full new path with --to"
        else:
            text = "not restored, it exists and differs: use --to PATH for another name, or --force to overwrite"
        raise FileExistsError(errno.EEXIST, text, target) from error
    report_missing(done, invocation)
    if args.json:
        invocation.json(done.as_json())
    elif not invocation.quiet and done.restored:
        source = on_one_line(done.snapshots[0]) if len(done.snapshots) == 1 else f"{len(done.snapshots)} versions"
        invocation.line(f"restored {entries(done.restored)} from {source} to {on_one_line(target)}")
    elif not invocation.quiet and not invocation.failed:
        invocation.line(f"nothing to restore; dfs history {invocation.name(args.path)} lists older versions")
    if done.may_be_older:
        invocation.write_error("dfs: this may not be the latest content: what was deleted was not kept as a version")
    if done.kept:
        invocation.write_error(f"dfs: kept {entries(done.kept)} that changed since; --force overwrites them")


def _list(args: argparse.Namespace, invocation: Invocation) -> None:
    try:
        found = invocation.namenode.deleted(args.path)
    except FileNotFoundError as error:
        text = "--list needs a directory that exists: list its parent, or use dfs history for a deleted path"
        raise FileNotFoundError(errno.ENOENT, text, args.path) from error
    while found.after is not None:
        rest = invocation.namenode.deleted(args.path, after=found.after)
        found = replace(rest, versions=found.versions + rest.versions, missing=found.missing + rest.missing)
    if args.json:
        invocation.json(found.as_json())
        return
    for path in found.missing:
        invocation.write_error(f"dfs: {on_one_line(path)}: cannot be restored: {LOST_DATA}")
    if not found.versions:
        if not found.missing:
            invocation.line(f"no version or snapshot has a deleted entry below {on_one_line(args.path)}")
        return
    rows = [["UNTIL", "SIZE", "SNAPSHOT", "BY", "PATH"]]
    for version in found.versions:
        size, snapshot = size_of(version, is_human=args.human), on_one_line(version.snapshot or "")
        rows.append([end_of(version), size, snapshot, author_of(version), on_one_line(version.path)])
    invocation.lines(align(rows, "lrlll"))


COMMAND = Command(
    examples="""\
  dfs undelete /team/project                  the newest version of a deleted file or directory
  dfs undelete --list /team                   what was deleted below a directory
  dfs undelete /team                          restore all of that
  dfs undelete /team --at '2 hours ago' --to /team-before
  dfs undelete /team/report.odt --at yesterday --force

TIME is an age ('2 hours ago', 90m, yesterday for 24 hours), a local time (14:30, 'yesterday 14:30',
'2027-01-09 14:30') or ISO 8601 with a zone. Restoring copies no data, and keeps owners, times, links and extended
attributes. It removes nothing, and overwrites nothing without --force.""",
    configure=_configure,
    run=_run,
)
