"""A small LMDB store with the events of the last day.

If it is lost, watchers get a reset. So it is synced only when the process stops, and adds no fsync to a metadata write.

| key | value |
|---|---|
| `v` commit index | `Event`; the index starts at 1 in each commit |
| `m` | `_About` |
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import lmdb
import msgspec

from dfslib.namenode.api.events.changes import Commit
from dfslib.namenode.api.events.deriving import Event
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.map_size import due_growth, grow, initial_map_bytes
from dfslib.namenode.store.reader import Reader
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor

KEEP_BYTES: Final = 64 << 20
"""The total size of stored events: about 500,000 of them."""
KEEP_S: Final = 24 * 3600.0
"""How long an event is stored."""
_ABOUT: Final = b"m"
_EVENT: Final = struct.Struct(">cQI")
_EVENTS: Final = b"v"


class EventCursor(NamedTuple):
    """The point after event `nth` of commit `number`, or after the whole commit if `nth` is LAST."""

    number: int
    nth: int


LAST: Final = (1 << 32) - 1


class _About(msgspec.Struct, frozen=True, array_like=True):
    """The event store's bookkeeping record: how far it has processed the log, and which events it retains.

    Commits up to `done`, whose hash chain is `chain`, have been turned into events. The events after (`since_number`,
    `since_index`) are still stored, and take `size` bytes.
    """

    done: int
    since_number: int
    since_index: int
    size: int
    chain: bytes = b""


class Page(NamedTuple):
    """A page of consecutive events. The next read continues from the position `until`."""

    events: list[tuple[EventCursor, Event]]
    until: EventCursor


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Event).decode
_decode_about: Final = msgspec.msgpack.Decoder(_About).decode


class EventStore:
    """The LMDB database of recent events.

    One thread writes, and any thread may read. Methods raise OSError or lmdb.Error if the disk fails.
    """

    def __init__(self, folder: Path, disk: Disk, executor: Executor) -> None:
        self._disk = disk
        folder.mkdir(parents=True, exist_ok=True)
        self._lock = executor.lock()
        """Held while the store is read, remapped or closed."""
        self._closed = False
        map_bytes = initial_map_bytes(folder / DATA)
        self._env = lmdb.open(str(folder), map_size=map_bytes, sync=False, metasync=False, max_spare_txns=8)
        with Reader(self._env) as txn:
            data = txn.get(_ABOUT)
        self._about = None if data is None else _decode_about(data)

    @property
    def done(self) -> int | None:
        """The number of the last commit whose events are stored, or None before `begin`."""
        return None if self._about is None else self._about.done

    @property
    def chain(self) -> bytes:
        """The hash chain of commit `done`."""
        return b"" if self._about is None else self._about.chain

    def begin(self, number: int, chain: bytes) -> None:
        """Start a new store after the commit `number`, whose hash chain is `chain`."""
        about = _About(number, number, LAST, 0, chain)
        with self._write() as txn:
            txn.put(_ABOUT, _encode(about))
        self._about = about

    def add(self, commits: Sequence[tuple[Commit, Sequence[Event]]]) -> None:
        """Store the events of one or more commits that follow `done`."""
        assert self._about is not None
        size, last = self._about.size, commits[-1][0]
        with self._write() as txn:
            for commit, events in commits:
                for index, event in enumerate(events, 1):
                    data = _encode(event)
                    txn.put(_EVENT.pack(_EVENTS, commit.number, index), data)
                    size += len(data)
            about = msgspec.structs.replace(self._about, done=last.number, size=size, chain=last.chain)
            about = _expire(txn, about, last.time_ns - int(KEEP_S * 1e9))
            txn.put(_ABOUT, _encode(about))
        self._about = about

    def _write(self) -> Any:
        """Begin an LMDB write transaction, first growing the memory map if necessary."""
        if (growth := due_growth(self._env)) is not None:
            with self._lock:
                grow(self._env, growth)
        return self._env.begin(write=True)

    def read(self, after: EventCursor, most: int) -> Page | None:
        """Return up to `most` events after a cursor, or None if some of them are no longer stored."""
        with self._lock:
            return None if self._closed else self._read(after, most)

    def _read(self, after: EventCursor, most: int) -> Page | None:
        found: list[tuple[EventCursor, Event]] = []
        with Reader(self._env) as txn, txn.cursor() as cursor:
            about = _decode_about(txn.get(_ABOUT) or b"")
            if after < (about.since_number, about.since_index):
                return None
            if cursor.set_range(_EVENT.pack(_EVENTS, after.number, min(after.nth + 1, LAST))):
                for key, value in cursor:
                    if key[:1] != _EVENTS or len(found) == most:
                        break
                    _, number, index = _EVENT.unpack(key)
                    found.append((EventCursor(number, index), _decode(value)))
        until = found[-1][0] if len(found) == most else max(after, EventCursor(about.done, LAST))
        return Page(found, until)

    def close(self, *, sync: bool) -> None:
        with self._lock:
            self._closed = True
            if sync:
                self._disk.sync_store(self._env)
            self._env.close()


def _expire(txn: Any, about: _About, until_ns: int) -> _About:
    """Delete the oldest events while they exceed the size limit or are older than `until_ns`."""
    with txn.cursor() as cursor:
        found = cursor.set_range(_EVENTS)
        while found and cursor.key()[:1] == _EVENTS:
            data = cursor.value()
            if about.size <= KEEP_BYTES and _decode(data).time_ns >= until_ns:
                break
            _, number, index = _EVENT.unpack(cursor.key())
            about = _About(about.done, number, index, about.size - len(data), about.chain)
            found = cursor.delete()
    return about
