"""The `dfs df` command: show used and free space."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from dfslib.cli.command import Command, add_human, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path
from dfslib.cli.quoting import on_one_line
from dfslib.cli.sizes import human, kibibytes, percent
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import DiskUsage, ProjectInfo

_HOLDERS_MAX: Final = 10


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("path", metavar="PATH", nargs="?", type=remote_path, help="in a project, show its quota")
    add_human(parser)
    add_json(parser)


def _limited(usage: DiskUsage, project: ProjectInfo) -> DiskUsage:
    """Return a project's figures, which count no replicas. Without a quota, it may use what the cluster has left."""
    from msgspec.structs import replace  # imported late to keep --help fast

    used = project.bytes + project.charged_bytes
    capacity = used + usage.available if project.max_bytes is None else project.max_bytes
    free = max(0, capacity - used)
    return replace(
        usage, capacity=capacity, used=used, free=free, available=min(free, usage.available),
        bytes=project.bytes - project.unnamed_bytes, files=project.files - project.directories,
        directories=project.directories, erasure_saved_bytes=0, snapshot_bytes=project.history_bytes,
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
    header += ["Content", "Files", "Directories", "History"]
    row += [size(usage.bytes), str(usage.files), str(usage.directories), size(usage.snapshot_bytes)]
    if usage.erasure_saved_bytes > 0:
        header.append("Saved")
        row.append(size(usage.erasure_saved_bytes))
    invocation.lines(align([header, row], "l".ljust(len(row), "r")))
    if args.path is None and usage.snapshot_bytes:
        _show_holders(usage, invocation.namenode.projects(), size, invocation)


def _show_holders(
    usage: DiskUsage, projects: Sequence[ProjectInfo], size: Callable[[int], str], invocation: Invocation
) -> None:
    """List the projects that hold most history, if any do."""
    if not (holders := sorted((one for one in projects if one.history_bytes), key=lambda one: -one.history_bytes)):
        return
    shown = holders[:_HOLDERS_MAX]
    rows = [[size(one.history_bytes), size(one.kept_bytes), on_one_line(one.path)] for one in shown]
    if (rest := usage.snapshot_bytes - sum(one.history_bytes for one in shown)) > 0:
        rows.append([size(rest), "-", "(all other directories)"])
    invocation.lines(["", *align([["History", "Kept", "Project"], *rows], "rrl")])


COMMAND = Command(
    examples="""\
  dfs df -h
  dfs df -h /team

Size, Used and Free add up the disks of the live datanodes; a shared disk counts once. Available is how much new data
fits, allowing for replicas, before writes are refused. Content is the total size of all files, without replicas.
History is the data that only versions and snapshots hold. It counts as free, except what is Kept for named and
scheduled snapshots. Without PATH, the projects that hold most of it are listed too; dfs project ls shows all.
Saved, if shown, is the disk space that erasure coding saves.
For a PATH in a project, Size is its quota, and no figure counts replicas.""",
    configure=_configure,
    run=_run,
)
