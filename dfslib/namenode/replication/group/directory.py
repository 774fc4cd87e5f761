"""A member's data directory, and the random id that identifies it.

A namenode that returns with a different directory has forgotten its votes, so the group treats it as a stranger.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InputOutput
from dfslib.namenode.replication.raft.log import is_begun
from dfslib.namenode.store.environment import DATA
from dfslib.runtime.disk import Disk
from dfslib.wire.namenodes import PeerBody, State
from dfslib.wire.undecodable import UNDECODABLE

LOG: Final = "group"
"""The folder of the Raft log."""
_ID: Final = "directory.id"
_FOUNDERS: Final = "founders.json"
_ALONE: Final = "alone.json"
_GIVEN_UP: Final = "given-up.json"
_IS_GIVEN_UP: Final = "given-up"
_ID_BYTES: Final = 16
_HEX: Final = re.compile(r"[0-9a-f]{32}")


class Directory(NamedTuple):
    path: Path
    id: str
    disk: Disk

    @classmethod
    def open(cls, path: Path, chance: Random, disk: Disk) -> Directory:
        """Open or create the directory. Raises InputOutput if its id is unreadable, or OSError."""
        path.mkdir(parents=True, exist_ok=True)
        file = path / _ID
        try:
            text = file.read_text(errors="replace").strip()
        except FileNotFoundError:
            text = chance.randbytes(_ID_BYTES).hex()
            disk.replace_file(file, text.encode() + b"\n")
        if not _HEX.fullmatch(text):
            raise InputOutput("this file does not hold a valid directory id", str(file))
        # The id must be durable before it is sent, because a group founded with it accepts no other.
        disk.sync_directory(path)
        disk.sync_directory(path.absolute().parent)
        return cls(path, text, disk)

    def renewed(self, chance: Random) -> Directory:
        """Give the directory a new id, which its former group does not know. Raises OSError."""
        remove_id(self.path, self.disk)
        return Directory.open(self.path, chance, self.disk)

    @property
    def log(self) -> Path:
        return self.path / LOG

    @property
    def founders(self) -> list[PeerBody]:
        """The group's founding members, if this namenode was one of them. Raises InputOutput or OSError."""
        return _read_peers(self.path / _FOUNDERS)

    def found(self, founders: Sequence[PeerBody]) -> None:
        """Record the founding members, before the log is created. Raises OSError."""
        self.disk.replace_file(self.path / _FOUNDERS, msgspec.json.encode(founders))

    @property
    def lost(self) -> list[PeerBody]:
        """The members that a pending `dfs namenode open --force` will drop from the group. Raises InputOutput or
        OSError.
        """
        return _read_peers(self.path / _ALONE)

    def lose(self, others: Sequence[PeerBody]) -> None:
        """Durably record the members that a pending `open --force` will drop from the group. Raises OSError."""
        _write_peers(self.path / _ALONE, others, self.disk)

    @property
    def given_up(self) -> list[PeerBody]:
        """The evicted members that have yet to be notified (eviction.py). Raises InputOutput or OSError."""
        return _read_peers(self.path / _GIVEN_UP)

    def give_up(self, others: Sequence[PeerBody]) -> None:
        """Durably record the evicted members that have yet to be notified. Raises OSError."""
        _write_peers(self.path / _GIVEN_UP, others, self.disk)

    @property
    def is_given_up(self) -> bool:
        """Whether the group has continued without this directory, whose metadata must no longer be used."""
        return (self.path / _IS_GIVEN_UP).exists()

    def be_given_up(self) -> None:
        """Durably record that this namenode has been evicted from its group. Raises OSError."""
        self.disk.replace_file(self.path / _IS_GIVEN_UP, b"")

    def is_member(self) -> bool:
        """Return whether the directory has a Raft log."""
        return is_begun(self.log)

    @property
    def state(self) -> State:
        if self.is_member():
            return "member"
        return "used" if (self.path / DATA).exists() else "empty"


def remove_id(path: Path, disk: Disk) -> None:
    """Delete a directory's id, so that members of its former group do not recognise it. Raises OSError."""
    if (path / _ID).exists():
        (path / _ID).unlink()
        disk.sync_directory(path)


def _write_peers(path: Path, peers: Sequence[PeerBody], disk: Disk) -> None:
    if peers:
        disk.replace_file(path, msgspec.json.encode(peers))
    else:
        path.unlink(missing_ok=True)
        disk.sync_directory(path.parent)


def _read_peers(path: Path) -> list[PeerBody]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=list[PeerBody])
    except FileNotFoundError:
        return []
    except UNDECODABLE as error:
        raise InputOutput(f"this list of namenodes cannot be read: {error}", str(path)) from error
