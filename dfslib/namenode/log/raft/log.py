"""A member's log on its disk: files that are only appended to, with one sync for each write.

    NUMBER.log    frames (wire/frames.py), each of them one write: the member's mark, and a `_Record` in msgpack. Behind
                  them are zeros, which are there before they are needed: so a sync has no length of the file to write
    synced        the number of the last record that is known to be durable

A record in which one bit has flipped is set right first. A write that was broken off by a power cut is the last one,
and nobody has been told of it: it is passed over. Where others stand behind a bad one, or `synced` tells of more,
something was lost: then the log goes as far as it is whole, and the member does not vote until it has the rest again
(core.py). Without its first record none of it is whole: it is empty then, with the term and the vote of its last one.
A later file does not begin it, as one does behind `forget`: the entries before that may never have been committed.
"""

from __future__ import annotations

import logging
import os
import zlib
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from io import BytesIO
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InputOutput
from dfslib.namenode.log.raft.core import HardState, Write
from dfslib.namenode.log.raft.entries import Base, Entries, Entry
from dfslib.namenode.log.raft.members import Member, Peer
from dfslib.runtime.disk import Disk, write_at
from dfslib.runtime.logs import event
from dfslib.wire.frames import frame, one_bit_away, read_frames

log = logging.getLogger("dfs.group")

_HEAD_BYTES: Final = 8
"""Of a frame."""
_CHECK_BYTES: Final = 4
_RECORD_MAX: Final = 1 << 32
_FILE_BYTES: Final = 16 << 20
"""Then another one is begun."""
_AHEAD_BYTES: Final = 1 << 20
"""Of zeros, written at once. With `fallocate` each sync would have to mark a part of the file as written."""
_SYNCED: Final = "synced"
_FILES: Final = "[0-9]" * 20 + ".log"
WITHOUT_LOG: Final = (
    "Where no other namenode is left, move the data directory away and keep it, and start without --id and --peers: "
    "the metadata is restored from the datanodes, without the changes of its last seconds"
)
"""The way out of a damaged log. The store alone is none: it may lack the last commits by its fixed one, and would have
their blocks deleted."""


class _Record(msgspec.Struct, frozen=True, array_like=True):
    """`base`: in the first one of a file, what is before its entries. `is_whole`: nothing before this is needed.
    `check`: room at the payload's end for a second checksum (`_check_of`); older builds pass it over."""

    number: int
    state: HardState
    base: Base | None
    is_whole: bool
    entries: Sequence[Entry]
    check: bytes = bytes(_CHECK_BYTES)


_encode_into = msgspec.msgpack.Encoder().encode_into
_decode = msgspec.msgpack.Decoder(_Record).decode


class _File(NamedTuple):
    path: Path
    base: int
    """Its entries are behind this one."""


def is_begun(folder: Path) -> bool:
    """Whether there is a log."""
    return any(folder.glob(_FILES))


def begin(folder: Path, own: str, peers: Sequence[Peer], disk: Disk) -> None:
    """Make the log of a new group, durably; all of it or none. `own`: this member's name (Peer.folder). `peers`: all
    members, with empty stores, or this one alone with any store; and who is expected. Without any: of a member that
    waits until a group adds it. Raises OSError, ValueError where there is a log."""
    if is_begun(folder):
        raise ValueError(f"{folder} has a log")
    members = tuple(Member(peer, votes=bool(peer.folder)) for peer in sorted(peers, key=lambda peer: peer.id))
    # The first entry stands for what the stores have: so who is added later needs a snapshot.
    base = Base(1, 1, 0, members) if peers else Base()
    folder.mkdir(exist_ok=True)
    path = folder / "begun"
    with path.open("wb") as file:
        file.write(_framed(_mark(own), _Record(1, HardState(base.term), base, True, ())))
        file.flush()
        disk.sync_file(file.fileno())
    path.rename(folder / _name(1))
    disk.sync_directory(folder)
    disk.sync_directory(folder.parent)


class LogFiles:
    """For one thread at a time."""

    def __init__(self, folder: Path, own: str, disk: Disk) -> None:
        """Raises OSError, InputOutput where there is nothing to begin with."""
        self._folder = folder
        self._disk = disk
        self._mark = _mark(own)
        self._files: list[_File] = []
        self._fd = -1
        self._end = self._allocated = 0
        self._number = 0
        self._synced_fd = os.open(folder / _SYNCED, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            self.state, self.entries = self._read()
        except BaseException:
            self.close()
            raise

    # --------------------------------------------------------------------------------------------- reading

    def _read(self) -> tuple[HardState, Entries]:
        state, entries, is_damaged, last_at = HardState(), None, False, 0
        paths = sorted(self._folder.glob(_FILES))
        for path in paths:
            self._mend(path)
            records = list(_records(path, self._mark))
            if not records:
                if path == paths[-1] and self._number and self._synced <= self._number:
                    path.unlink()  # it was begun, and the power went
                else:
                    is_damaged = True
                    self._files.append(_File(path, 0))
                continue
            base = records[0][0].base
            last_at = records[-2][1] if len(records) > 1 else 0
            self._files.append(_File(path, base.index if base is not None else 0))
            for record, self._end in records:
                follows = record.number == self._number + 1 or not self._number
                has_begun = entries is not None or record.base is not None
                is_damaged = not record.is_whole and (is_damaged or not follows or not has_begun)
                self._number, state = record.number, record.state
                if not is_damaged:
                    entries = _with(entries, record)
        if not self._number or (entries is None and self._synced > self._number):  # nothing tells for whom it has voted
            advice = f"remove it from the group, and add it anew. {WITHOUT_LOG}"
            raise InputOutput(f"{self._folder} has no log of this member: {advice}")
        if entries is None:
            entries, is_damaged = Entries(Base()), True
        if is_damaged or self._synced > self._number:
            self._set_aside(state := HardState(state.term, state.vote, is_damaged=True), entries)
        else:
            self._go_on(last_at)
        return state, entries

    def _mend(self, path: Path) -> None:
        """Write those records anew, durably, in which one bit has flipped; up to the first one that is worse. A last
        one would pass for torn, though it may have been acknowledged."""
        content = path.read_bytes()
        file, at = BytesIO(content), 0
        while True:
            for _ in read_frames(file, _RECORD_MAX):
                at = file.tell()
            payload = next(filter(_is_as_written, one_bit_away(content, at)), None)
            if payload is None:
                return
            with path.open("r+b") as mended:
                write_at(mended.fileno(), frame(payload), at)
                self._disk.sync_data(mended.fileno())
            log.warning(event("a bit of the log had flipped", path=path, record_at=at, action="it is set right"))
            at = file.seek(at + _HEAD_BYTES + len(payload))

    @property
    def _synced(self) -> int:
        payload = next(read_frames(BytesIO(os.pread(self._synced_fd, 16, 0)), 8), b"")
        return int.from_bytes(payload, "little")

    def _set_aside(self, state: HardState, entries: Entries) -> None:
        """Damaged files, once what is whole of them is in another one."""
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

    def _go_on(self, last_at: int) -> None:
        """In the last file, whose last record begins at this offset. What was broken off behind its end goes. What was
        read counts as durable from now on, and its process may have ended before the sync, or since that has failed."""
        self._fd = os.open(self._files[-1].path, os.O_RDWR | os.O_CLOEXEC)
        os.ftruncate(self._fd, self._end)
        if self._synced < self._number:  # the kernel takes what it has failed to write for written (runtime/disk.py)
            write_at(self._fd, os.pread(self._fd, self._end - last_at, last_at), last_at)
        self._allocated = self._end
        self._disk.sync_data(self._fd)
        self._disk.sync_directory(self._folder)

    # --------------------------------------------------------------------------------------------- writing

    def take(self, write: Write) -> None:
        """Return once it is durable. Raises OSError: then no more may be written, and the process has to end."""
        begins = write.is_new or write.before.index < self._files[-1].base or self._end > _FILE_BYTES
        base = write.before if begins else None
        self._append(_Record(self._number + 1, write.state, base, write.is_new, write.entries))

    def _append(self, record: _Record) -> None:
        data = _framed(self._mark, record)
        if record.base is not None:
            path = self._folder / _name(record.number)
            self._close()
            self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            self._end = self._allocated = 0
            self._files.append(_File(path, record.base.index))
        end = self._end + len(data)
        if end > self._allocated:
            self._allocated = end + _AHEAD_BYTES
            data += bytes(_AHEAD_BYTES)
        write_at(self._fd, data, self._end)
        self._disk.sync_data(self._fd)
        self._files[-1].path.stat()  # a file that has lost its name takes writes that no start would find
        if record.base is not None:
            self._disk.sync_directory(self._folder)
        self._end, self._number = end, record.number
        # Not synced: it is on disk some time later, and never before the record is.
        os.pwrite(self._synced_fd, frame(record.number.to_bytes(8, "little")), 0)

    def forget(self, index: int) -> None:
        """Entries up to there are not needed any more. Raises OSError."""
        while len(self._files) > 1 and self._files[1].base <= index:
            self._files.pop(0).path.unlink()
            self._disk.sync_directory(self._folder)  # one that came back without the next would look like damage

    def _close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def close(self) -> None:
        self._close()
        os.close(self._synced_fd)


def _name(number: int) -> str:
    return f"{number:020d}.log"


def _mark(own: str) -> bytes:
    """At the beginning of each payload: by it records are found behind a damaged one. Nobody can guess it, and
    have it in a commit."""
    return blake2b(own.encode(), person=b"dfs log", digest_size=16).digest()


def _framed(mark: bytes, record: _Record) -> bytes:
    payload = bytearray(mark)
    _encode_into(record, payload, len(mark))
    payload[-_CHECK_BYTES:] = _check_of(payload)
    return frame(payload)


def _check_of(payload: bytes | bytearray) -> bytes:
    """Of all before its room. By another polynomial than the frame's, which is used up once it has named a bit."""
    return zlib.crc32(memoryview(payload)[:-_CHECK_BYTES]).to_bytes(_CHECK_BYTES, "little")


def _is_as_written(payload: bytes) -> bool:
    return payload[-_CHECK_BYTES:] == _check_of(payload)


def _records(path: Path, mark: bytes) -> Iterator[tuple[_Record, int]]:
    """All that can be read, and where each ends; also those behind a damaged one."""
    content = path.read_bytes()  # not mapped: a disk that fails to read would end the process without a word
    file, at = BytesIO(content), 0
    while (found := content.find(mark, at)) >= 0:
        file.seek(max(found - _HEAD_BYTES, 0))
        payload = next(read_frames(file, _RECORD_MAX), b"")
        at = found + 1
        if payload.startswith(mark):
            at = file.tell()
            yield _decode(payload[len(mark) :]), at


def _with(entries: Entries | None, record: _Record) -> Entries | None:
    """The log after one more write. None where that makes none: its first file is missing."""
    base = record.base
    if base is not None and (
        record.is_whole or entries is None or entries.term_at(base.index) != base.term
    ):  # also where an earlier file began with entries that were replaced
        entries = Entries(base)
    if entries is None:
        return None
    before = record.entries[0].index - 1 if record.entries else base.index if base is not None else entries.last
    if before < entries.last:
        entries.cut(before + 1)
    entries.append(record.entries)
    return entries
