"""Backups: checkpoints that an operator keeps. What one is, what datanodes have that it lacks, and a store filled from
it.

A backup may be much older than any copy on the datanodes. So a restore from it skips what may have been given out
since: epochs of other restores, numbers of inodes, and the names of the datanodes' processes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InputOutput, InvalidArgument
from dfslib.model import InodeId
from dfslib.namenode.metadata.engine import MetadataEngine, Txn
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.records import Totals
from dfslib.namenode.recovery.batches import WrongCheckpoint
from dfslib.namenode.recovery.branches import Branch, described, is_past
from dfslib.namenode.recovery.chains import Chain
from dfslib.namenode.recovery.fetching import Fetched, address_here
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restoring import NotAsWritten, apply, clear, mark
from dfslib.namenode.store.checkpoint_check import summed_frames
from dfslib.namenode.store.checkpoint_format import Damaged, Header, name_of, read_header, records_in, unpacked
from dfslib.wire.positions import parse_position

_EPOCHS_SKIPPED: Final = 100
"""Restores since the backup, of which no datanode that has come may tell."""
_INODES_A_SECOND: Final = 1000
"""That may have been made since the backup: more than any namenode makes for hours."""
_TOLD: Final = frozenset({keys.CLUSTER, keys.TOTALS})
"""The keys that say what a backup is."""


class Backup(NamedTuple):
    """A file that was read to its end, and is right; `size` in bytes."""

    path: Path
    size: int
    header: Header
    files: int


def examine(path: Path) -> Backup:
    """Read all of a file. Raises Damaged, TooNew, OSError."""
    with path.open("rb") as file:
        header = read_header(file)
    if not name_of(header).is_checkpoint:
        raise Damaged("it has the changes of some seconds only, and no whole metadata")
    telling = (frame for frame, summed in summed_frames(path, _TOLD) if summed.has_wanted)
    found = {key: value for frame in telling for key, value in records_in(unpacked(frame)) if key in _TOLD}
    if keys.CLUSTER not in found:
        raise Damaged("it names no cluster")
    totals = msgspec.msgpack.decode(found[keys.TOTALS], type=Totals) if keys.TOTALS in found else Totals()
    return Backup(path, path.stat().st_size, header, totals.files)


def members_for(header: Header, connected: Sequence[Joiner], former_cluster: str | None) -> list[Joiner]:
    """Return the connected datanodes of a backup's cluster.

    Raises InvalidArgument if the folder, or all of those datanodes, belong to another cluster.
    """
    if former_cluster and former_cluster != header.cluster_id:
        raise InvalidArgument(
            f"the backup is of cluster {header.cluster_id}, and this folder is cluster {former_cluster}'s: start a "
            "namenode with an empty folder"
        )
    members = [joiner for joiner in connected if joiner.cluster_id == header.cluster_id]
    if connected and not members:
        raise InvalidArgument(
            f"the backup is of cluster {header.cluster_id}, and the connected datanodes are of "
            f"{connected[0].cluster_id}: if this is the right backup, stop them and restart this namenode"
        )
    return members


def lacking(header: Header, members: Sequence[Joiner], found: Sequence[Branch]) -> str:
    """What datanodes were brought that a backup has not, for people; empty where that is nothing. `found`: to what
    their copies lead."""
    for branch in found:
        if not is_past(branch.newest, header):
            return f"datanodes have copies up to {described(branch.newest)}: `dfs restore` without a file takes these"
    told = max((parse_position(joiner.position) for joiner in members if joiner.position), default=None)
    if told is not None and (told.epoch, told.number) > (header.epoch, header.last):
        return (
            f"datanodes were brought changes up to commit {told.number} of epoch {told.epoch}, and have no copy of them"
        )
    return ""


async def recover_from(
    engine: MetadataEngine, backup: Backup, members: Sequence[Joiner], now_ns: int, progress: Callable[[str], None]
) -> None:
    """Fill an empty store with a backup, in an epoch later than all that `members`, datanodes of its cluster, may have
    met. Ended at any moment, it leaves a store that is marked. Raises what `apply` raises, but for NotAsWritten
    and WrongCheckpoint."""
    header = backup.header
    told = [parse_position(joiner.position).epoch for joiner in members if joiner.position]
    epoch = max(header.epoch + _EPOCHS_SKIPPED, 1 + max([0, *told, *(joiner.epoch for joiner in members)]))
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
            make_up=partial(_make_up, max(0, now_ns - header.time_ns) // 10**9 * _INODES_A_SECOND),
        )
    except (NotAsWritten, WrongCheckpoint) as error:
        raise InputOutput("the backup was right when it came, and the store is not what it leads to") from error


def _make_up(inodes: int, txn: Txn) -> None:
    """`inodes`: how many may have been made since the backup. Datanodes may have started anew more often since than
    their volumes remember, and would be taken for copies of themselves."""
    txn.put(keys.LAST_INODE, records.encode(InodeId(records.last_inode(txn) + inodes)))
    for record in list(records.scan_admitted(txn)):
        txn.delete(keys.admitted(record.node_id))
