"""`dfs status`."""

from __future__ import annotations

import argparse
import shlex
import time
from typing import TYPE_CHECKING, Final

from dfslib.cli import group
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.key_options import add_key_options, use_key
from dfslib.cli.login import add_setup_code
from dfslib.cli.quoting import on_one_line
from dfslib.cli.sizes import human, percent
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dfslib.client.mounts import MountInfo
    from dfslib.client.results import ClusterStatus, DatanodeInfo, ExportInfo, MetadataState, RepairProgress

_MOUNTS_SHOWN: Final = 20


def duration(seconds: float) -> str:
    """`3 s`, `5 min`, `7 h`, `2 d`."""
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{max(0.0, seconds):.0f} s"


def _configure(parser: argparse.ArgumentParser) -> None:
    add_json(parser)
    add_setup_code(parser)
    add_key_options(parser)


def moment(seconds: float) -> str:
    """A time since the epoch as local time, to the second."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def blocks(count: int) -> str:
    """`1 block`, `120 blocks`."""
    return f"{count} block" + ("" if count == 1 else "s")


def describe_node(node: DatanodeInfo) -> str:
    """A datanode's state and what is worth knowing beside it: `draining, 120 blocks to move`."""
    words = [node.state]
    if node.to_move is not None:
        words.append(f"{blocks(node.to_move)} to move" if node.to_move else "safe to remove")
    elif node.state == "alive" and not node.writable and not node.slow:
        words.append("full")
    if node.slow:
        words.append("slow")
    return ", ".join(words)


def describe_repair(repair: RepairProgress) -> str:
    """Blocks that want repair, and the copies that are made."""
    return (
        f"repair: {blocks(repair.short)} short of copies, {repair.lost} lost; "
        f"copies: {repair.waiting} waiting, {repair.running} running, {repair.done} done"
    )


def describe_metadata(metadata: MetadataState, now_s: float) -> list[str]:
    """The copies of the metadata, and what a restore has left to be known."""
    found = []
    is_open = metadata.state == "open"
    if metadata.detail or not is_open:
        found.append(f"metadata: {metadata.state}" + (f": {metadata.detail}" if metadata.detail else ""))
    if is_open and metadata.copied_until is not None:
        copied = f"{moment(metadata.copied_until)} ({duration(now_s - metadata.copied_until)} ago)"
        found.append(f"metadata: copied to the datanodes until {copied}")
    elif is_open:
        found.append("metadata: not copied to the datanodes since this namenode began")
    if metadata.logged is not None:
        copies = "" if metadata.copied is None else f", {metadata.copied} in the copies"
        found.append(f"metadata: commit {metadata.logged} in the log, {metadata.stored} in the store{copies}")
    if is_open and metadata.log_copy:
        found.append(f"metadata: each change is on datanode {metadata.log_copy[:8]} before it is acknowledged")
    elif is_open and metadata.log_alone:
        found.append("metadata: the last changes are on the namenode's disk alone: no datanode follows its log")
    elif is_open and metadata.small_files_alone:
        found.append("metadata: new small files may be on the namenode's disk alone for a second (DFS_LOG_COPIES=0)")
    if is_open and metadata.small_files is not None:
        found.append(f"no datanodes: small files are kept with the metadata (used: {human(metadata.small_files)})")
    if metadata.checked is not None:
        checked = f"{moment(metadata.checked)} ({duration(now_s - metadata.checked)} ago)"
        found.append(f"metadata: checked {checked}" + (", and is checked again now" if metadata.checking else ""))
    elif metadata.checking:
        found.append("metadata: not checked yet; a check runs")
    if metadata.damage:
        found.append(f"metadata: was damaged before: {metadata.damage}")
    if metadata.restored_until is not None:
        found.append(f"metadata: restored to {moment(metadata.restored_until)}; later changes are missing")
    if metadata.held:
        found.append("metadata: nothing is deleted from the datanodes until `dfs release`")
    return found


def describe_access(status: ClusterStatus) -> list[str]:
    """That nobody is kept out, where it is so."""
    if status.auth != "open":
        return []
    return [
        "access: whoever reaches the namenode may do everything, until there is a token: `dfs token create --admin`"
    ]


def lines(status: ClusterStatus, now_s: float, mounts: Sequence[MountInfo] = ()) -> list[str]:
    """The cluster, its repair and its metadata in a line each, its datanodes and its mounts in tables."""
    rows = [["DATANODE", "STATE", "URL", "SIZE", "USED", "FREE", "USE%", "BLOCKS", "LAST SEEN"]]
    for node in sorted(status.nodes, key=lambda node: (node.url, node.id)):
        rows.append(
            [
                node.id[:8],
                describe_node(node),
                node.url,
                human(node.capacity),
                human(node.used),
                human(node.free),
                percent(node.used, node.free),
                str(node.blocks),
                f"{duration(now_s - node.last_seen)} ago",
            ]
        )
    alive = sum(node.state == "alive" for node in status.nodes)
    who = f"cluster {status.cluster_id}" if status.cluster_id else "no cluster yet"
    head = (
        f"{who}, up {duration(status.uptime_s)}, DFS {status.version}: "
        f"{alive} of {len(status.nodes)} datanodes alive, replication {status.replication} "
        f"(at least {status.min_replicas}), {status.garbage_blocks} blocks to be deleted"
    )
    metadata = describe_metadata(status.metadata, now_s)
    about = [describe_repair(status.repair), *metadata, *describe_access(status)]
    tables = [*align(rows, "lllrrrrrl"), *describe_exports(status.exports), *describe_mounts(mounts)]
    return [head, *about, *group.describe(status.group), *tables]


def describe_exports(exports: Sequence[ExportInfo]) -> list[str]:
    """A table of what other machines have on their disks, where there is anything."""
    rows = [["EXPORT", "STATE", "EXPORTER", "URL"]]
    for export in exports:
        rows.append(
            [export.path, export.state, export.exporter[:8], "relayed" if export.relayed else export.url or "-"]
        )
    return align(rows, "llll") if exports else []


def describe_mounts(mounts: Sequence[MountInfo]) -> list[str]:
    """A table of the first ones, where there are any, and what some of them have lost."""
    rows = [["MOUNT", "STATE", "VERSION", "LOCKS", "DIRECTORIES", "RECALLS", "FENCES", "UNTOLD", "LOST"]]
    for mount in mounts[:_MOUNTS_SHOWN]:
        state = "connected" if mount.connected else "evicted" if mount.evicted else "away"
        figures = (mount.locks, mount.directories, mount.recalls, mount.fences, mount.untold, mount.lost)
        rows.append([on_one_line(mount.name), state, mount.version or "-", *map(str, figures)])
    found = align(rows, "lllrrrrrr") if mounts else []
    if len(mounts) > _MOUNTS_SHOWN:
        found.append(f"and {len(mounts) - _MOUNTS_SHOWN} more mounts: dfs status --json")
    for mount in [one for one in mounts if one.blocking_s][:_MOUNTS_SHOWN]:
        name = on_one_line(mount.name)
        found.append(
            f"others have been waiting for {name} for {duration(mount.blocking_s)}: "
            f"if its host is down, run dfs evict {shlex.quote(name)}"
        )
    for mount in [one for one in mounts if one.evicted][:_MOUNTS_SHOWN]:
        found.append(
            f"{on_one_line(mount.name)} was evicted ({mount.evicted}){'' if mount.connected else ' and is away'}"
        )
    if lost := sum(mount.lost > 0 for mount in mounts):
        found.append(f"changes have conflicted or failed on {lost} of the mounts: see their logs and /lost+found")
    return found


def _mounts(status: ClusterStatus, invocation: Invocation) -> list[MountInfo] | None:
    """None if this user may not list them, or the namenode is not open."""
    if status.metadata.state != "open":
        return None
    try:
        return invocation.namenode.mounts()
    except PermissionError:
        return None


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    use_key(args, invocation)
    status = invocation.namenode.status()
    mounts = _mounts(status, invocation)
    if args.json:
        known = None if mounts is None else [mount.as_json() for mount in mounts]
        invocation.json(status.as_json() | {"mounts": known})
        return
    for line in lines(status, time.time(), mounts or ()):
        invocation.line(line)


COMMAND = Command(
    examples="""\
  dfs status
  watch dfs status
  dfs status --json | jq '.nodes[] | select(.state != "alive")'""",
    configure=_configure,
    run=_run,
)
