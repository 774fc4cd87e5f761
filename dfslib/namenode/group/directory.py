"""The data directory of a member, and what tells it from every other one: a member id that comes with another directory
has forgotten what it promised, and is a stranger."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import InputOutput
from dfslib.namenode.log.raft.log import is_begun
from dfslib.namenode.store.environment import DATA
from dfslib.runtime.disk import Disk
from dfslib.wire.namenodes import PeerBody, State
from dfslib.wire.undecodable import UNDECODABLE

LOG: Final = "group"
"""The folder of the shared log."""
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
        """Make it, where there is none. Raises InputOutput where its id cannot be read, OSError."""
        path.mkdir(parents=True, exist_ok=True)
        file = path / _ID
        try:
            text = file.read_text(errors="replace").strip()
        except FileNotFoundError:
            text = chance.randbytes(_ID_BYTES).hex()
            disk.replace_file(file, text.encode() + b"\n")
        if not _HEX.fullmatch(text):
            raise InputOutput("this is no id of a namenode's directory", str(file))
        # Before anybody is told the id: a group that has begun with it takes no directory with another one.
        disk.sync_directory(path)
        disk.sync_directory(path.absolute().parent)
        return cls(path, text, disk)

    def renewed(self, chance: Random) -> Directory:
        """With another id: whoever knew this one knows it no more. Raises OSError."""
        remove_id(self.path, self.disk)
        return Directory.open(self.path, chance, self.disk)

    @property
    def log(self) -> Path:
        return self.path / LOG

    @property
    def founders(self) -> list[PeerBody]:
        """With whom the group has begun, where this directory was there. Raises InputOutput, OSError."""
        return _read_peers(self.path / _FOUNDERS)

    def found(self, founders: Sequence[PeerBody]) -> None:
        """To be called before there is a log. Raises OSError."""
        self.disk.replace_file(self.path / _FOUNDERS, msgspec.json.encode(founders))

    @property
    def lost(self) -> list[PeerBody]:
        """Without whom it is to go on alone, as an operator has said (alone.py). Raises InputOutput, OSError."""
        return _read_peers(self.path / _ALONE)

    def lose(self, others: Sequence[PeerBody]) -> None:
        """Raises OSError."""
        _write_peers(self.path / _ALONE, others, self.disk)

    @property
    def given_up(self) -> list[PeerBody]:
        """Directories that are to be told so yet (parting.py). Raises InputOutput, OSError."""
        return _read_peers(self.path / _GIVEN_UP)

    def give_up(self, others: Sequence[PeerBody]) -> None:
        """Raises OSError."""
        _write_peers(self.path / _GIVEN_UP, others, self.disk)

    @property
    def is_given_up(self) -> bool:
        """Whether its group has gone on without it: what it has is not to be used any more."""
        return (self.path / _IS_GIVEN_UP).exists()

    def be_given_up(self) -> None:
        """Raises OSError."""
        self.disk.replace_file(self.path / _IS_GIVEN_UP, b"")

    def is_member(self) -> bool:
        """Whether it has a log."""
        return is_begun(self.log)

    @property
    def state(self) -> State:
        if self.is_member():
            return "member"
        return "used" if (self.path / DATA).exists() else "empty"


def remove_id(path: Path, disk: Disk) -> None:
    """Of a directory that is in no group: in the next one it is a stranger to who was in the last. Raises OSError."""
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
        raise InputOutput(f"this does not tell who is in the group: {error}", str(path)) from error
