"""The volumes that this host has seen, in one JSON file. They answer Docker's lookups while the cluster cannot."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from pathlib import Path

import msgspec

from dfslib.errors import InputOutput
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.volumes")


class Known(msgspec.Struct, frozen=True):
    """A volume. `own_definitions` is set if this host's volume of that name is not the one that other hosts have."""

    name: str
    subdir: str
    created_ns: int
    own_definitions: str | None = None


class KnownVolumes:
    def __init__(self, path: Path, disk: Disk) -> None:
        """Load the file. Raises InputOutput if it exists but cannot be read."""
        self._path = path
        self._disk = disk
        self._is_saved = True
        try:
            volumes = msgspec.json.decode(path.read_bytes(), type=list[Known])
        except FileNotFoundError:
            volumes = []
        except (OSError, *UNDECODABLE) as error:
            raise InputOutput(f"cannot read the list of volumes ({error}); repair or delete it", str(path)) from None
        self._volumes = {volume.name: volume for volume in volumes}

    def get(self, name: str) -> Known | None:
        return self._volumes.get(name)

    def all(self) -> list[Known]:
        return list(self._volumes.values())

    def update(self, add: Iterable[Known] = (), drop: Iterable[Known] = ()) -> None:
        """Drop the volumes that still are as given, then add or replace the others, and save any change.

        A failure to save is logged and retried at the next call. It must not fail a lookup, because Docker would then
        create a local volume.
        """
        dropped = set(drop)
        volumes = {name: one for name, one in self._volumes.items() if one not in dropped}
        volumes |= {one.name: one for one in add}
        if volumes == self._volumes and self._is_saved:
            return
        self._volumes = volumes
        try:
            self._disk.replace_file(self._path, msgspec.json.encode(self.all()))
        except OSError as error:
            if self._is_saved:
                log.warning(event("cannot save the list of volumes", reason=error))
            self._is_saved = False
        else:
            self._is_saved = True
