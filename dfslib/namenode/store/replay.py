"""Finds the commits that the local log has and LMDB lacks."""

from __future__ import annotations

from pathlib import Path

from dfslib.migrations.format_7_log import OldStretch, has_old_log, read_old_commits
from dfslib.namenode.replication.log.encoding import decode_writes, encode_writes
from dfslib.namenode.replication.log.local import LogContents, Stretch, read_log
from dfslib.namenode.replication.log.port import Record
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn
from dfslib.tree.transactions.hash_chain import LINEAGE, lineage_of
from dfslib.tree.transactions.memtable import EMPTY, Memtable


def read_any_log(folder: Path) -> LogContents:
    """Read the local log of a folder of any format. Raises DamagedMetadata, InputOutput or OSError."""
    return read_old_log(folder) if has_old_log(folder) else read_log(folder)


def read_old_log(folder: Path) -> LogContents:
    """Read the log of a folder of format 6 or 7. Raises DamagedMetadata, InputOutput or OSError."""
    stretches = list(map(convert_stretch, read_old_commits(folder)))
    return LogContents(stretches, max((one.head.number for stretch in stretches for one in stretch.records), default=0))


def convert_stretch(old: OldStretch) -> Stretch:
    return Stretch(old.header, [Record(one.head, one.before, encode_writes(one.writes)) for one in old.commits])


def replay(store: ReadTxn, contents: LogContents) -> Memtable:
    """Return the logged commits that follow the store's last one.

    Raises DamagedMetadata if they do not lead from there to the last commit that was logged, and InputOutput if one
    cannot be decoded.
    """
    stored = last = store.number
    head = lineage_of(store)
    chain = None if head is None else head.chain
    pending = {record.head.number: record for record in contents.records() if record.head.number > stored}
    writes: dict[bytes, bytes | None] = {}
    while (record := pending.get(last + 1)) is not None:
        if chain not in (None, record.before):
            raise DamagedMetadata(f"commit {last + 1} in the log follows a different commit {last} than the store's")
        writes |= decode_writes(record.data)
        last, chain = last + 1, record.head.chain
    if last < contents.last_number:
        raise DamagedMetadata(f"the store ends with commit {last}, but commit {contents.last_number} was made")
    size = sum(len(key) + len(value or b"") for key, value in writes.items())
    return Memtable(store.get(LINEAGE), stored + 1, last, len(writes), size, writes) if writes else EMPTY
