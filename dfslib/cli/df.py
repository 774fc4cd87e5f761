"""The `dfs df` command: show used and free space."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from dfslib.cli.command import Command, add_human, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.sizes import human, kibibytes, percent
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import DiskUsage, ProjectInfo


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("path", metavar="PATH", nargs="?", type=remote_path, help="in a project, show its quota")
    add_human(parser)
    add_json(parser)


def _limited(usage: DiskUsage, project: ProjectInfo) -> DiskUsage:
    """Return a project's figures, which count no replicas. Without a quota, it may use what the cluster has left."""
    from msgspec.structs import replace  # imported late to keep --help fast

    capacity = project.bytes + usage.available if project.max_bytes is None else project.max_bytes
    free = max(0, capacity - project.bytes)
    return replace(
        usage, capacity=capacity, used=project.bytes, free=free, available=min(free, usage.available),
        bytes=project.bytes - project.unnamed_bytes, files=project.files - project.directories,
        directories=project.directories, erasure_saved_bytes=0,
    )  # fmt: skip


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    usage, name = invocation.namenode.df(), invocation.url
    if args.path is not None and (project := invocation.namenode.project_of(args.path)) is not None:
        usage, name = _limited(usage, project), on_one_line(project.path)
    if args.json:
        invocation.json(usage.as_json())
        return
    size = human if args.human else kibibytes
    header = ["Filesystem", "Size" if args.human else "1K-blocks", "Used", "Free", "Available", "Use%"]
    row = [
        name,
        size(usage.capacity),
        size(usage.used),
        size(usage.free),
        size(usage.available),
        percent(usage.used, usage.free),
    ]
    header += ["Content", "Files", "Directories", "Snapshots"]
    row += [size(usage.bytes), str(usage.files), str(usage.directories), size(usage.snapshot_bytes)]
    if usage.erasure_saved_bytes > 0:
        header.append("Saved")
        row.append(size(usage.erasure_saved_bytes))
    invocation.lines(align([header, row], "l".ljust(len(row), "r")))


COMMAND = Command(
    examples="""\
  dfs df -h
  dfs df -h /team

Size, Used and Free add up the disks of the live datanodes; a shared disk counts once. Available is how much new data
fits, allowing for replicas, before writes are refused. Content is the total size of all files, without replicas.
Snapshots is the data that only snapshots hold. What only automatic snapshots hold counts as free.
Saved, if shown, is the disk space that erasure coding saves.
For a PATH in a project, Size is its quota, and no figure counts replicas.""",
    configure=_configure,
    run=_run,
)
