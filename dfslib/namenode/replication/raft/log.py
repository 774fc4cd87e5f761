"""Stores a Raft member's term, vote and entries on disk, in segments (../segments.py).

If a record other than a torn last one is unreadable, the log ends before it, and the member does not vote until it has
received the rest again (core.py). If the first record is unreadable, the log is empty, with the term and vote of its
last record. It cannot start at a later segment, as it does after `forget`, because the entries before that segment may
be uncommitted.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InputOutput
from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.log.segments import SegmentWriter, Stored
from dfslib.namenode.replication.raft.core import HardState, Write
from dfslib.namenode.replication.raft.entries import Base, Entries, Entry
from dfslib.namenode.replication.raft.members import Member, Peer
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.group")

WITHOUT_LOG: Final = (
    "If no other namenode is left, move the data directory away and keep it, and start without --id and --peers: "
    "the metadata is restored from the datanodes, without the last few seconds of changes"
)
"""Advice for a damaged log. The store alone will not do: it may lack the last commits, whose blocks would then be
deleted.
"""


class _Record(msgspec.Struct, frozen=True, array_like=True):
    """One on-disk record of the Raft log: the hard state and any new entries.

    `base` is set in a segment's first record. `is_whole` means that no earlier record is needed.
    """

    number: int
    state: HardState
    base: Base | None
    is_whole: bool
    entries: Sequence[Entry]
    check: bytes = segments.NO_CHECK


_decode = msgspec.msgpack.Decoder(_Record).decode


class _File(NamedTuple):
    path: Path
    base: int
    """The index before the segment's first entry."""


def is_begun(folder: Path) -> bool:
    """Return whether the folder holds a log."""
    return bool(segments.segment_paths(folder))


def begin(folder: Path, own: str, peers: Sequence[Peer], disk: Disk) -> None:
    """Create a log, atomically and durably. `own` is this member's name (Peer.folder).

    `peers` lists either all members, whose stores must be empty, or this member alone with any store; it may also list
    expected members. With no peers, the member waits for a group to add it. Raises OSError, or ValueError if a log
    exists.
    """
    if is_begun(folder):
        raise ValueError(f"{folder} already has a Raft log")
    members = tuple(Member(peer, votes=bool(peer.folder)) for peer in sorted(peers, key=lambda peer: peer.id))
    # The first entry stands for what the stores already have, so a member added later needs a snapshot.
    base = Base(1, 1, 0, members) if peers else Base()
    folder.mkdir(exist_ok=True)
    path = folder / "begun"
    with path.open("wb") as file:
        file.write(segments.encode(_mark(own), _Record(1, HardState(base.term), base, True, ())))
        file.flush()
        disk.sync_file(file.fileno())
    path.rename(segments.segment_path(folder, 1))
    disk.sync_directory(folder)
    disk.sync_directory(folder.parent)


class LogFiles:
    """The segments of an open log. Not thread-safe."""

    def __init__(self, folder: Path, own: str, disk: Disk) -> None:
        """Read the log. Raises OSError, or InputOutput if too little of it is readable."""
        self._folder = folder
        self._disk = disk
        self._mark = _mark(own)
        self._files: list[_File] = []
        self._writer = SegmentWriter(folder, disk)
        self._number = 0
        self._synced = segments.read_synced(folder)
        try:
            self.state, self.entries = self._read()
        except BaseException:
            self.close()
            raise

    # --------------------------------------------------------------------------------------------- reading

    def _read(self) -> tuple[HardState, Entries]:
        state, entries, is_damaged, last = HardState(), None, False, None
        paths = segments.segment_paths(self._folder)
        for path in paths:
            segment = segments.read_segment(path, self._mark)
            segments.write_repairs(segment, self._disk)
            records = [_decode(stored.payload) for stored in segment.records]
            if not records:
                if path == paths[-1] and self._number and self._synced <= self._number:
                    path.unlink()  # a power cut interrupted its first write
                else:
                    is_damaged = True
                    self._files.append(_File(path, 0))
                continue
            base, last = records[0].base, segment.records[-1]
            self._files.append(_File(path, base.index if base is not None else 0))
            for record in records:
                follows = record.number == self._number + 1 or not self._number
                has_begun = entries is not None or record.base is not None
                is_damaged = not record.is_whole and (is_damaged or not follows or not has_begun)
                self._number, state = record.number, record.state
                if not is_damaged:
                    entries = _with(entries, record)
        if last is None or (entries is None and self._synced > self._number):  # its last vote is unknown
            advice = f"remove it from the group, and add it again. {WITHOUT_LOG}"
            raise InputOutput(f"{self._folder} has no readable Raft log of this namenode: {advice}")
        if entries is None:
            entries, is_damaged = Entries(Base()), True
        if is_damaged or self._synced > self._number:
            self._quarantine(state := HardState(state.term, state.vote, is_damaged=True), entries)
        else:
            self._resume(last)
        return state, entries

    def _quarantine(self, state: HardState, entries: Entries) -> None:
        """Copy what is intact to a new segment, then rename the damaged segments."""
        log.error(
            event(
                "the log is damaged",
                folder=self._folder,
                whole_to=entries.last,
                action="this member does not vote until it has the rest from the others",
            )
        )
        damaged, self._files = self._files, []
        self._number = max(self._number, self._synced, *(int(file.path.stem) for file in damaged))
        self._append(_Record(self._number + 1, state, entries.base, True, entries.after(entries.base.index, 1 << 62)))
        for file in damaged:
            file.path.rename(file.path.with_suffix(".damaged"))
        self._disk.sync_directory(self._folder)

    def _resume(self, last: Stored) -> None:
        self._writer.resume(self._files[-1].path, last, is_synced=self._synced >= self._number)

    # --------------------------------------------------------------------------------------------- writing

    def take(self, write: Write) -> None:
        """Make a write durable. After an OSError nothing more may be written, and the process must exit."""
        begins = write.is_new or write.before.index < self._files[-1].base or self._writer.is_full
        base = write.before if begins else None
        self._append(_Record(self._number + 1, write.state, base, write.is_new, write.entries))

    def _append(self, record: _Record) -> None:
        if record.base is not None:
            self._files.append(_File(self._writer.begin(record.number), record.base.index))
        self._writer.write(segments.encode(self._mark, record))
        self._writer.sync(record.number)
        self._files[-1].path.stat()  # fail if the file was deleted: a restart would not find this write
        self._number = record.number

    def forget(self, index: int) -> None:
        """Delete the segments that hold only entries up to `index`. Raises OSError."""
        while len(self._files) > 1 and self._files[1].base <= index:
            self._writer.remove(self._files.pop(0).path)

    def close(self) -> None:
        self._writer.close()


def _mark(own: str) -> bytes:
    """Return the prefix of every payload, by which records are found after a damaged one.

    Clients cannot guess it, so they cannot forge a record inside a commit.
    """
    return blake2b(own.encode(), person=b"dfs log", digest_size=segments.MARK_BYTES).digest()


def _with(entries: Entries | None, record: _Record) -> Entries | None:
    """Apply a record to the entries. Return None if the log's first segment is missing."""
    base = record.base
    if base is not None and (
        record.is_whole or entries is None or entries.term_at(base.index) != base.term
    ):  # also if an earlier segment began with entries that were replaced
        entries = Entries(base)
    if entries is None:
        return None
    before = record.entries[0].index - 1 if record.entries else base.index if base is not None else entries.last
    if before < entries.last:
        entries.cut(before + 1)
    entries.append(record.entries)
    return entries
