"""What commits changed in the tree, kept until it has become events: also over an end of the process.

A commit is appended to a file before it is durable in the store, so that the files have all that the store has, however
the process ends; what the store lacks after all is left out at the next start. Nothing waits for the disk: after a
power cut the files are not believed (feed.py).

Only `Changes` is known outside. A log of all commits, once there is one, takes its place.

    file     frames: length, then msgpack: a `Commit`. The name is the first one's number.
"""

from __future__ import annotations

import os
import struct
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.namenode.metadata.engine import Upcoming, Writes
from dfslib.namenode.metadata.history import Lineage
from dfslib.namenode.namespace import keys
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor

WAITING_MAX_BYTES: Final = 64 << 20
"""Of commits that have not become events yet: some 100,000 changes. Past that all are given up."""
_FILE_BYTES: Final = 4 << 20
"""A file that has so much is the last one no more. Those whose commits have all become events are deleted."""
_KINDS: Final = (keys.DENTRIES[0], keys.INODES[0])
_FRAME: Final = struct.Struct("<I")
_NAME_DIGITS: Final = 20

Change = tuple[bytes, bytes | None, bytes | None]
"""A key of a name or an inode, what it had before the transaction, and what it has after it; None: nothing."""


class Commit(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`transactions`: what each of them changed in the tree."""

    number: int
    chain: bytes
    time_ns: int
    transactions: list[list[Change]]


class _Encoded(NamedTuple):
    """A commit as it lies in its file."""

    number: int
    chain: bytes
    data: bytes


class Lost(Exception):
    """Commits are missing between what was taken and what comes."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Commit).decode


class Changes:
    """Filled by the thread that commits, emptied by another one. Does nothing before `begin` or `resume`."""

    def __init__(self, folder: Path, disk: Disk, executor: Executor) -> None:
        """`folder` is this object's own."""
        self._folder = folder
        self._disk = disk
        self._lock = executor.condition()
        self._active = False
        self._resumed: list[_Encoded] | None = None
        """Found at the start; the last one may be missing in the store."""
        self._opened_with = 0
        self._upcoming: _Encoded | None = None
        self._waiting: deque[_Encoded] = deque()
        self._waiting_bytes = 0
        self._chain: bytes | None = None
        """Of the last commit that is durable; None where none was told yet."""
        self._file = -1
        self._size = 0
        self._files: list[tuple[int, Path]] = []
        """Each with the number that it begins with."""
        self._lost = False
        self._closed = False

    # ------------------------------------------------------------------------------- for the thread that commits

    def upcoming(self, commit: Upcoming) -> None:
        """See `Follower`."""
        if not self._active:
            return
        with self._lock:
            if self._lost:
                return
            try:
                self._append(commit)
            except BaseException:
                self._give_up()
                raise

    def committed(self, number: int) -> None:
        """See `Follower`."""
        if not self._active:
            return
        with self._lock:
            found, self._upcoming = self._upcoming, None
            if found is None or self._lost:
                return
            assert found.number == number
            self._chain = found.chain
            self._wait(found)

    def _append(self, commit: Upcoming) -> None:
        self._settle(commit.before)
        if keys.RESTORING in commit.was:  # the store is cleared, or filled from elsewhere
            self._give_up()
        if self._chain not in (None, commit.before.chain):
            self._give_up()
        if self._lost:
            return
        head = commit.head
        found = Commit(head.number, head.chain, head.time_ns, _of_the_tree(commit.transactions, commit.was))
        if self._upcoming is not None:  # it has failed, and this one has its number
            self._size -= _FRAME.size + len(self._upcoming.data)
            os.ftruncate(self._file, self._size)
        self._upcoming = self._write(found)

    def _write(self, commit: Commit) -> _Encoded:
        if self._file < 0 or self._size > _FILE_BYTES:
            self._end_file()
            path = self._folder / f"{commit.number:0{_NAME_DIGITS}}"
            self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o600)
            self._size = 0
            self._files = [one for one in self._files if one[1] != path] + [(commit.number, path)]
        data = _encode(commit)
        frame = _FRAME.pack(len(data)) + data
        self._size += len(frame)
        while frame:
            frame = frame[os.write(self._file, frame) :]
        return _Encoded(commit.number, commit.chain, data)

    def _wait(self, found: _Encoded) -> None:
        self._waiting.append(found)
        self._waiting_bytes += len(found.data)
        if self._waiting_bytes > WAITING_MAX_BYTES:
            self._give_up()
        if len(self._waiting) == 1:
            self._lock.notify_all()

    def _give_up(self) -> None:
        self._lost = True
        self._waiting.clear()
        self._waiting_bytes = 0
        self._lock.notify_all()

    # ------------------------------------------------------------------------------------- for who makes events

    def begin(self) -> None:
        """Keep what is committed from now on; what was kept is given up. Raises OSError."""
        with self._lock:
            self._end_file()
            self._folder.mkdir(parents=True, exist_ok=True)
            for path in self._folder.iterdir():
                path.unlink()
            self._files, self._resumed, self._upcoming, self._chain = [], None, None, None
            self._waiting.clear()
            self._waiting_bytes = 0
            self._lost = self._closed = False
            self._active = True

    def resume(self) -> None:
        """Go on from what an earlier process has kept, which is read now. Raises OSError."""
        with self._lock:
            paths = sorted(self._folder.iterdir())
            self._files = [(int(path.name), path) for path in paths]
            found = {one.number: one for path in paths for one in _read(path)}  # of two, the later one was made
            self._resumed = list(found.values())
            self._active = True

    def settle(self, head: Lineage) -> int:
        """The number of the commit that the store was opened with; `head` is its last one now. What goes beyond was
        never durable. Raises Lost where it is not known here."""
        with self._lock:
            self._settle(head)
            if self._lost:
                raise Lost("others have changed the metadata since")
            return self._opened_with

    def _settle(self, head: Lineage) -> None:
        if self._resumed is None:
            return
        self._opened_with = head.number
        found, self._resumed = [one for one in self._resumed if one.number <= head.number], None
        if not found or found[-1].chain != head.chain:
            self._give_up()
            return
        self._chain = head.chain
        for one in found:
            self._wait(one)

    def known(self, head: Lineage) -> None:
        """What is kept goes on from this commit, which may have been before `begin`."""
        with self._lock:
            if self._chain is None and self._upcoming is None and not self._lost:
                self._write(Commit(head.number, head.chain, head.time_ns, []))
                self._chain = head.chain

    def take(self, most: int) -> list[Commit]:
        """Wait for commits, and take the first ones; none once it is closed. Raises Lost."""
        with self._lock:
            self._lock.wait_for(lambda: self._waiting or self._lost or self._closed)
            if self._lost:
                raise Lost
            if self._closed:
                return []
            taken = [self._waiting.popleft() for _ in range(min(most, len(self._waiting)))]
            self._waiting_bytes -= sum(len(one.data) for one in taken)
        return [_decode(one.data) for one in taken]

    def forget(self, number: int) -> None:
        """All commits up to this one have become events, and that will be known after the process. Raises OSError."""
        with self._lock:
            # The last two stay: the newest one may have nothing but a commit that is never made durable.
            while len(self._files) > 2 and self._files[1][0] <= number + 1:
                self._files.pop(0)[1].unlink()

    def end(self) -> None:
        """Keep nothing any more, and give up what was kept; nobody waits in `take`. Raises OSError."""
        with self._lock:
            self._active, self._closed = False, True
            self._lock.notify_all()
            self._end_file()
            for _, path in self._files:
                path.unlink(missing_ok=True)
            self._files = []

    def interrupt(self) -> None:
        """Nobody waits in `take` any more; commits are kept all the same."""
        with self._lock:
            self._closed = True
            self._lock.notify_all()

    def close(self) -> bool:
        """The store is closed. Whether the next process may go on from what was kept. Raises OSError."""
        with self._lock:
            is_whole = self._active and not self._lost
            self._active = False
            self._end_file()
            return is_whole

    def sync(self) -> None:
        """After `close`: have all files on the disk, those of earlier processes too. Raises OSError."""
        for _, path in self._files:
            with path.open("rb") as file:
                self._disk.sync_file(file.fileno())
        self._disk.sync_directory(self._folder)

    def _end_file(self) -> None:
        if self._file >= 0:
            os.close(self._file)
            self._file = -1


def _of_the_tree(transactions: Sequence[Writes], was: Writes) -> list[list[Change]]:
    """What the transactions changed of names and inodes."""
    if len(transactions) == 1:
        return [[(key, was[key], value) for key, value in transactions[0].items() if key[0] in _KINDS]]
    now: dict[bytes, bytes | None] = {}
    found: list[list[Change]] = []
    for writes in transactions:
        changes = [(key, now.get(key, was[key]), value) for key, value in writes.items() if key[0] in _KINDS]
        now.update((key, value) for key, _, value in changes)
        if changes:
            found.append(changes)
    return found


def _read(path: Path) -> Iterator[_Encoded]:
    """The commits of a file, without one that was cut off by the end of the process."""
    with path.open("rb") as file:
        while len(head := file.read(_FRAME.size)) == _FRAME.size:
            (length,) = _FRAME.unpack(head)
            data = file.read(length)
            if len(data) < length:
                return
            commit = _decode(data)
            yield _Encoded(commit.number, commit.chain, data)
