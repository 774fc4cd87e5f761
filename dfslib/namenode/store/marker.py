"""`store.json`: facts about a store that must be known even if the store is missing or damaged.

It names the folder's cluster, so that an emptied store is not mistaken for a new one. It also has the result of the
last check, so that the next start knows whether it can open the store right away.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec
from crc32c import crc32c

from dfslib.runtime.disk import Disk
from dfslib.wire.undecodable import UNDECODABLE

NAME: Final = "store.json"
NO_COMMIT: Final = (0, 0)


class Quarantined(msgspec.Struct, frozen=True):
    """A quarantined store: its damage, when that was found, its new folder, and whether a store has `replaced` it."""

    reason: str
    time_ns: int
    folder: str
    replaced: bool = False


class Marker(msgspec.Struct, frozen=True):
    """The contents of `store.json`.

    - `cluster_id`: empty if unknown.
    - `begun`: a change may have been acknowledged.
    - `suspect`: why the store must be checked before it is opened.
    - `absolved`: such a reason, which a check then refuted. It equals `suspect` if a follower made that check and no
      leader has opened the store since.
    - `starts`: how often the store was opened since its last full check, at `checked_ns`.
    - `ended`: the epoch and number of the last commit, after a clean stop.
    """

    cluster_id: str = ""
    begun: bool = False
    suspect: str = ""
    absolved: str = ""
    starts: int = 0
    checked_ns: int = 0
    set_aside: Quarantined | None = None
    ended: tuple[int, int] = NO_COMMIT


class _File(msgspec.Struct, frozen=True):
    crc32c: str
    store: msgspec.Raw


def read_marker(folder: Path) -> Marker | None:
    """Read `store.json`, or return None if there is none. Raises OSError.

    If the file is damaged, the result requires a check of the store.
    """
    try:
        data = (folder / NAME).read_bytes()
    except FileNotFoundError:
        return None
    try:
        file = msgspec.json.decode(data, type=_File)
        if file.crc32c == _sum(file.store):
            return msgspec.json.decode(file.store, type=Marker)
    except UNDECODABLE:
        pass
    return Marker(begun=True, suspect=f"{NAME} is damaged, so the state of the store is unknown")


def write_marker(folder: Path, marker: Marker, disk: Disk) -> None:
    """Replace `store.json` durably. Raises OSError."""
    store = msgspec.json.encode(marker)
    disk.replace_file(folder / NAME, msgspec.json.encode(_File(_sum(store), msgspec.Raw(store))) + b"\n")


def _sum(data: bytes | msgspec.Raw) -> str:
    return f"{crc32c(bytes(data)):08x}"
