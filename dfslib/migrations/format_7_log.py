"""Reads and removes the files that formats 6 and 7 kept beside the store, in the place of today's log.

    commits.wal    commits that LMDB may lack: a page with a frame of a 16-byte salt and the file's size, then
                   page-aligned records, each the salt and a frame of (number, previous chain, writes)
    recent/        commits that the archive may lack: files of frames, a header and then (number, writes) for each
    commit.fixed   of a Raft member whose store was not synced: a frame of LMDB's two meta pages at the last sync

The first two stay until the store has the current format, so that the previous release can still open the folder.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.runtime.disk import Disk
from dfslib.tree.transactions.engine import DamagedMetadata, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE, decode_lineage
from dfslib.tree.transactions.history import Lineage
from dfslib.wire.frames import read_frames
from dfslib.wire.undecodable import UNDECODABLE

_WAL: Final = "commits.wal"
_RECENT: Final = "recent"
_FIXED: Final = "commit.fixed"
OLD_LOG: Final = (_RECENT, _WAL)
OLD_FILES: Final = (*OLD_LOG, _FIXED)
_PAGE_BYTES: Final = 4096
_SALT_BYTES: Final = 16


class OldCommit(NamedTuple):
    """`before` is the hash chain of the previous commit, or empty if it is not known."""

    head: Lineage
    before: bytes
    writes: Writes


class OldStretch(NamedTuple):
    """Consecutive commits, with the header of their file."""

    header: bytes
    commits: list[OldCommit]


def has_old_log(folder: Path) -> bool:
    return any((folder / name).exists() for name in OLD_LOG)


def read_old_commits(folder: Path) -> list[OldStretch]:
    """Return the commits of `recent/`, then those of `commits.wal`. Raises DamagedMetadata, InputOutput or OSError."""
    stretches = read_recent(folder)
    if (folder / _WAL).exists():
        stretches.append(OldStretch(b"", sorted(_wal_commits(folder / _WAL), key=lambda commit: commit.head.number)))
    return stretches


def read_recent(folder: Path) -> list[OldStretch]:
    """Return what can be read of `recent/`. Its commits do not name the one before them. Raises OSError."""
    stretches = []
    for path in sorted((folder / _RECENT).glob("*-*")):
        payloads = read_frames(BytesIO(data := path.read_bytes()), len(data))
        stretches.append(OldStretch(next(payloads, b""), []))
        with suppress(*UNDECODABLE):
            for payload in payloads:
                _, pairs = msgspec.msgpack.decode(payload, type=tuple[int, list[tuple[bytes, bytes | None]]])
                stretches[-1].commits.append(_commit(b"", dict(pairs)))
    return stretches


def remove_old_log(folder: Path, disk: Disk) -> None:
    """Delete the log files of formats 6 and 7 from a metadata folder. Raises OSError."""
    if has_old_log(folder):
        _remove_recent(folder, disk)  # first: without the WAL it could make the store look damaged
        for name in (f"{_RECENT}.copied", _WAL):
            (folder / name).unlink(missing_ok=True)
        disk.sync_directory(folder)


def _remove_recent(folder: Path, disk: Disk) -> None:
    if (folder / _RECENT).exists():
        shutil.rmtree(folder / _RECENT)
        disk.sync_directory(folder)


def roll_back_unsynced(store: Path, locks: Path, disk: Disk) -> str:
    """Reset a closed store to its last synced commit if `commit.fixed` exists; the Raft log has the rest.

    Return what is damaged, or "". It can be repeated after a crash. Raises OSError.
    """
    path = store.with_name(_FIXED)
    if not path.exists():
        return ""
    if store.exists():
        metas = next(read_frames(BytesIO(data := path.read_bytes()), len(data)), None)
        if metas is None:
            return f"{_FIXED} is damaged, so the store may lack any part of its last commits"
        _remove_recent(path.parent, disk)  # a leader's has later commits, so the store would look damaged
        locks.unlink(missing_ok=True)  # LMDB also notes the last commit there
        with store.open("r+b") as file:
            file.write(metas)
            file.flush()
            disk.sync_file(file.fileno())
    path.unlink()
    disk.sync_directory(path.parent)
    return ""


def _wal_commits(path: Path) -> Iterator[OldCommit]:
    file = BytesIO(data := path.read_bytes())
    head = next(read_frames(file, _PAGE_BYTES), b"")
    if head[_SALT_BYTES:] != len(data).to_bytes(8):
        raise DamagedMetadata(f"{_WAL} is truncated, or its header is damaged")
    for at in range(_PAGE_BYTES, len(data), _PAGE_BYTES):
        if data.startswith(head[:_SALT_BYTES], at):
            file.seek(at + _SALT_BYTES)
            if payload := next(read_frames(file, len(data)), None):
                _, before, writes = msgspec.msgpack.decode(payload, type=tuple[int, bytes, Writes])
                yield _commit(before, writes)


def _commit(before: bytes, writes: Writes) -> OldCommit:
    return OldCommit(decode_lineage(writes.get(LINEAGE) or b""), before, writes)
