"""Checks a backup file, compares it with the datanodes' archives, and fills a store from it.

A backup is a checkpoint that an operator keeps, and may be much older than the archive. So a restore from it skips the
epochs and inode numbers that may have been used since, and forgets the datanodes' process IDs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InputOutput, InvalidArgument
from dfslib.model import InodeId
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restore.batches import WrongCheckpoint
from dfslib.namenode.recovery.restore.fetching import Fetched, address_here
from dfslib.namenode.recovery.restore.filling import NotAsWritten, apply, clear, mark
from dfslib.namenode.replication.archive.branches import Branch, described, is_past
from dfslib.namenode.replication.archive.chains import Chain
from dfslib.namenode.store.checkpoint_check import summed_frames
from dfslib.namenode.store.checkpoint_format import Damaged, Header, name_of, read_header, records_in, unpacked
from dfslib.tree import keys, records
from dfslib.tree.records import Totals
from dfslib.tree.transactions.engine import MetadataEngine, Txn
from dfslib.wire.positions import parse_position

_EPOCHS_SKIPPED: Final = 100
"""Allows for restores since the backup that no connected datanode knows of."""
_INODES_A_SECOND: Final = 1000
"""An upper bound on the average rate of new inodes since the backup."""
_SUMMARY_KEYS: Final = frozenset({keys.CLUSTER, keys.TOTALS})
"""The keys that describe a backup."""


class Backup(NamedTuple):
    """A backup file that has been checked completely. `size` is in bytes."""

    path: Path
    size: int
    header: Header
    files: int


def examine(path: Path) -> Backup:
    """Read and check a whole backup file. Raises Damaged, TooNew or OSError."""
    with path.open("rb") as file:
        header = read_header(file)
    if not name_of(header).is_checkpoint:
        raise Damaged("it is an archived log segment, not a checkpoint")
    frames = (frame for frame, summed in summed_frames(path, _SUMMARY_KEYS) if summed.has_wanted)
    found = {key: value for frame in frames for key, value in records_in(unpacked(frame)) if key in _SUMMARY_KEYS}
    if keys.CLUSTER not in found:
        raise Damaged("it has no cluster record")
    totals = msgspec.msgpack.decode(found[keys.TOTALS], type=Totals) if keys.TOTALS in found else Totals()
    return Backup(path, path.stat().st_size, header, totals.files)


def members_for(header: Header, connected: Sequence[Joiner], former_cluster: str | None) -> list[Joiner]:
    """Return the connected datanodes of a backup's cluster.

    Raises InvalidArgument if the folder, or all of those datanodes, belong to another cluster.
    """
    if former_cluster and former_cluster != header.cluster_id:
        raise InvalidArgument(
            f"the backup belongs to cluster {header.cluster_id}, but this folder to cluster {former_cluster}: start a "
            "namenode with an empty folder"
        )
    members = [joiner for joiner in connected if joiner.cluster_id == header.cluster_id]
    if connected and not members:
        raise InvalidArgument(
            f"the backup belongs to cluster {header.cluster_id}, but the connected datanodes to cluster "
            f"{connected[0].cluster_id}: if this is the right backup, stop them and restart this namenode"
        )
    return members


def lacking(header: Header, members: Sequence[Joiner], found: Sequence[Branch]) -> str:
    """Describe the commits that datanodes have and a backup lacks, or return "". `found` comes from `survey`."""
    for branch in found:
        if not is_past(branch.newest, header):
            return (
                f"the datanodes' archive reaches {described(branch.newest)}: `dfs restore` without a file restores it"
            )
    last = max((parse_position(joiner.position) for joiner in members if joiner.position), default=None)
    if last is not None and (last.epoch, last.number) > (header.epoch, header.last):
        return f"datanodes have received commits up to {last.number} of epoch {last.epoch}, but have not archived them"
    return ""


async def recover_from(
    engine: MetadataEngine, backup: Backup, members: Sequence[Joiner], now_ns: int, progress: Callable[[str], None]
) -> None:
    """Fill an empty store from a backup, in a later epoch than any that the datanodes `members` may have seen.

    If interrupted, the store stays marked as incomplete. Raises as `apply`, except NotAsWritten and WrongCheckpoint.
    """
    header = backup.header
    reported = [parse_position(joiner.position).epoch for joiner in members if joiner.position]
    epoch = max(header.epoch + _EPOCHS_SKIPPED, 1 + max([0, *reported, *(joiner.epoch for joiner in members)]))
    name = name_of(header)
    copies = [(name, address_here(backup.path))]
    fetched = Fetched(Chain(name, ()), [header], [backup.path], header.epoch, copies)
    await mark(engine, header.cluster_id)
    await clear(engine)
    try:
        await apply(
            engine,
            fetched,
            epoch,
            lambda done: progress(f"{done} keys written"),
            adjust=partial(_skip_ahead, max(0, now_ns - header.time_ns) // 10**9 * _INODES_A_SECOND),
        )
    except (NotAsWritten, WrongCheckpoint) as error:
        raise InputOutput("the restored metadata does not match the backup: check the disk and retry") from error


def _skip_ahead(inodes: int, txn: Txn) -> None:
    """Skip `inodes` inode numbers, and forget the datanodes' process IDs.

    A datanode may have restarted more often since the backup than its volume remembers, and would then be taken for a
    clone of itself.
    """
    txn.put(keys.LAST_INODE, records.encode(InodeId(records.last_inode(txn) + inodes)))
    for record in list(records.scan_admitted(txn)):
        txn.delete(keys.admitted(record.node_id))
