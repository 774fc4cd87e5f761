"""The log of a namenode that is in no group: the commits that LMDB has not yet, one write and one sync each.

    commits.wal   a page with a frame (wire/frames.py) of the salt, 16 random bytes, and the file's size; then records,
                  each at the beginning of a page: the salt, and a frame of an `_Entry` in msgpack

The file is written with zeros once and never grows, so that a sync has nothing to write but the record. No record
shares a page with another one, which a torn write could harm. Once LMDB has all of them, the next one is the file's
first again. Behind the last record lie older ones, and parts of them with any bytes of small files: only the salt marks
a record, and no client knows it.

A last record that is not whole was torn, and never acknowledged; or it has rotted, which shows where `recent` or a
datanode has the commit (verification/guard.py, checkpoint/quorum.py). One that is missing before others is damage.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from dfslib.namenode.metadata.engine import DamagedMetadata, ReadTxn, Writes
from dfslib.namenode.metadata.history import Lineage
from dfslib.namenode.metadata.lineage import LINEAGE, decode_lineage, lineage_of
from dfslib.namenode.store.memtable import EMPTY, Memtable
from dfslib.runtime.disk import NO_SPACE, Disk, write_at
from dfslib.runtime.logs import event
from dfslib.wire.frames import frame, read_frames

log = logging.getLogger("dfs.metadata")

LOG: Final = "commits.wal"
_FILE_BYTES: Final = 4 << 20
"""A thousand small commits, and what a start has to read."""
_PAGE: Final = 4096
_SALT_BYTES: Final = 16
_SIZE_BYTES: Final = 8


class _Entry(msgspec.Struct, frozen=True, array_like=True):
    """`before`: the chain of the commit that it goes on from."""

    number: int
    before: bytes
    writes: Writes


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Entry).decode


class LocalLog:
    """For the thread that commits. Its first record takes the place of a log that is there. Each method raises
    OSError."""

    def __init__(self, folder: Path, disk: Disk, chance: Random) -> None:
        self._path = folder / LOG
        self._disk = disk
        self._chance = chance
        self._salt = b""
        self._file: int | None = None
        self._end = _PAGE
        self._is_refused = False
        """By a quota, of which the free space tells nothing: it is not tried again for each commit."""

    def record(self, before: Lineage, writes: Writes) -> bytes | None:
        """For `append`, of the commit behind `before`; None where the log has no room for it, or the disk none for a
        log."""
        if self._file is None and not self._is_refused:
            self._begin()
        if self._file is None:
            return None
        record = self._salt + frame(_encode(_Entry(before.number + 1, before.chain, writes)))
        size = len(record) + -len(record) % _PAGE
        return record.ljust(size, b"\0") if self._end + size <= _FILE_BYTES else None

    def append(self, record: bytes) -> None:
        """It is durable when this returns. Where this raises it may be, and nothing more is to be appended."""
        assert self._file is not None
        write_at(self._file, record, self._end)
        self._end += len(record)
        self._disk.sync_data(self._file)

    @property
    def used(self) -> float:
        """Of its room, from 0 to 1."""
        return self._end / _FILE_BYTES

    def rewind(self) -> None:
        """LMDB has all of it, durably."""
        self._end = _PAGE
        if self._file is not None and not os.fstat(self._file).st_nlink:  # somebody has deleted it
            self.close()

    def close(self) -> None:
        """Does nothing the second time."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def _begin(self) -> None:
        self._salt = self._chance.randbytes(_SALT_BYTES)
        head = frame(self._salt + _FILE_BYTES.to_bytes(_SIZE_BYTES))
        try:
            self._disk.replace_file(self._path, head.ljust(_FILE_BYTES, b"\0"), private=True)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._is_refused = True
            return
        self._file = os.open(self._path, os.O_WRONLY | os.O_CLOEXEC)
        # The kernel has cached the zeros in pieces of megabytes, and would go through one of them for each sync.
        os.posix_fadvise(self._file, 0, 0, os.POSIX_FADV_DONTNEED)


def read_log(folder: Path, store: ReadTxn) -> Memtable:
    """What the store lacks, in a folder in which nobody commits. Raises DamagedMetadata where the log does not go on
    from the store without a gap, InputOutput as `lineage_of`, OSError."""
    try:
        data = (folder / LOG).read_bytes()
    except FileNotFoundError:
        return EMPTY
    if (salt := _salt_of(data)) is None:
        raise DamagedMetadata(f"{LOG} is cut off, or its beginning is not what was written")
    stored = last = store.number
    writes: dict[bytes, bytes | None] = {}
    for entry in _entries(data, salt):
        if entry.number <= stored:
            continue
        if entry.number != last + 1:
            raise DamagedMetadata(f"{LOG} has commit {entry.number}, and commit {last + 1} is missing")
        if last == stored and ((base := lineage_of(store)) is None or base.chain != entry.before):
            raise DamagedMetadata(f"{LOG} goes on from another commit {stored} than the store has")
        writes |= entry.writes
        last = entry.number
    size = sum(len(key) + len(value or b"") for key, value in writes.items())
    return Memtable(store.get(LINEAGE), stored + 1, last, writes, sorted(writes), size) if writes else EMPTY


def find_logged(folder: Path, head: Lineage) -> list[tuple[int, Writes]]:
    """Numbers and writes of the commits that lead to this one, and of itself, in order and as far back as the log has
    each of them. Raises OSError, InputOutput as `decode_lineage`."""
    try:
        data = (folder / LOG).read_bytes()
    except FileNotFoundError:
        return []
    entries = () if (salt := _salt_of(data)) is None else _entries(data, salt)
    by_chain = {decode_lineage(entry.writes.get(LINEAGE) or b"").chain: entry for entry in entries}
    found: list[tuple[int, Writes]] = []
    chain = head.chain
    while (entry := by_chain.pop(chain, None)) is not None:
        found.append((entry.number, entry.writes))
        chain = entry.before
    return found[::-1]


def sync_log(folder: Path, disk: Disk) -> None:
    """What `read_log` finds after this is durable: its process may have ended before the sync, or since that has failed
    (runtime/disk.py). Raises OSError.

    A log of which the disk lacks something goes into a new file, since its place may be bad for good. Without room for
    that, the log is what the disk has."""
    path = folder / LOG
    with path.open("rb") as file:
        fd, data = file.fileno(), file.read()
        disk.sync_data(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        is_on_disk = _reads_as(fd, data)
    if not is_on_disk:
        log.warning(event("the disk has lost a write of the log", file=path))
        try:
            disk.replace_file(path, data, private=True)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            log.warning(event("going on without that write", reason=error))
    disk.sync_directory(folder)  # an earlier start may have ended while it replaced the file


def remove_log(folder: Path, disk: Disk) -> None:
    """The store has all of it, or is gone. Raises OSError."""
    if (folder / LOG).exists():
        (folder / LOG).unlink()
        disk.sync_directory(folder)


def _reads_as(fd: int, data: bytes) -> bool:
    try:
        return os.pread(fd, len(data), 0) == data
    except OSError:  # what could not be written may not be readable
        return False


def _salt_of(data: bytes) -> bytes | None:
    """None where this is no whole log."""
    head = next(read_frames(BytesIO(data), _PAGE), b"")
    return head[:_SALT_BYTES] if head[_SALT_BYTES:] == len(data).to_bytes(_SIZE_BYTES) else None


def _entries(data: bytes, salt: bytes) -> Iterator[_Entry]:
    """Those that are whole."""
    file = BytesIO(data)
    for at in range(_PAGE, len(data), _PAGE):
        if data.startswith(salt, at):
            file.seek(at + len(salt))
            if payload := next(read_frames(file, len(data)), None):
                yield _decode(payload)
