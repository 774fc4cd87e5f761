"""The `dfs stat` command: show all attributes of files."""

from __future__ import annotations

import argparse
import time
from typing import TYPE_CHECKING

from dfslib.cli.command import Command, add_json
from dfslib.cli.ec import applies_to, describe_policy
from dfslib.cli.invocation import Invocation
from dfslib.cli.listing import as_json, group_name, mode_text, user_name
from dfslib.cli.paths import expand_for_read, remote_path

if TYPE_CHECKING:
    from dfslib.client.results import FileInfo


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-L", dest="follow", action="store_true", help="follow symbolic links")
    add_json(parser)


def _time(time_ns: int) -> str:
    seconds, fraction = divmod(time_ns, 1_000_000_000)
    local = time.localtime(seconds)
    return f"{time.strftime('%Y-%m-%d %H:%M:%S', local)}.{fraction:09d} {time.strftime('%z', local)}"


def _erasure_policy(invocation: Invocation, path: str, info: FileInfo) -> list[str]:
    """Return a line for each erasure coding policy that applies, if the user may see them."""
    if not (info.is_file or info.is_dir):
        return []
    try:
        policies = invocation.namenode.erasure_status(path).policies
    except (PermissionError, FileNotFoundError):  # a scoped token, or a path that is not in the stored tree
        return []
    return [
        f"Erasure: {describe_policy(one)}, set on {invocation.name(one.path)}"
        for one in policies
        if info.is_file or applies_to(one, path)
    ]


def _lines(invocation: Invocation, path: str, info: FileInfo) -> list[str]:
    arrow = f" -> {invocation.name(info.target)}" if info.is_symlink else ""
    lines = [
        f"  File: {invocation.name(path)}{arrow}",
        f"  Size: {info.size:<15} Allocated: {info.allocated:<15} {info.type}",
        f" Inode: {info.ino:<15} Links: {info.nlink:<19} Version: {info.version}",
        f"Access: ({info.mode:04o}/{mode_text(info)})  Uid: ({info.uid:5}/{user_name(info.uid):>8})"
        f"   Gid: ({info.gid:5}/{group_name(info.gid):>8})",
        f"Replicas: {info.replication:<13}" + (f" ETag: {info.etag}" if info.etag else ""),
    ]
    lines += _erasure_policy(invocation, path, info)
    times = (("Access", info.atime_ns), ("Modify", info.mtime_ns), ("Change", info.ctime_ns))
    return [line.rstrip() for line in lines] + [f"{name}: {_time(value)}" for name, value in times]


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    found = []
    for path in expand_for_read(invocation, args.paths):
        with invocation.reporting():
            info = invocation.namenode.stat(path) if args.follow else invocation.namenode.lstat(path)
            if args.json:
                found.append(as_json(path, info))
                continue
            invocation.lines(_lines(invocation, path, info))
    if args.json:
        invocation.json(found)


COMMAND = Command(
    examples="""\
  dfs stat /notes.txt
  dfs stat --json /notes.txt | jq .[0].etag""",
    configure=_configure,
    run=_run,
)
