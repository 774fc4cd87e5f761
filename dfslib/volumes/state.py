"""A volume plugin's local state: its copy of the volume definitions, and which containers use them. One JSON file."""

from __future__ import annotations

from pathlib import Path

import msgspec

from dfslib.errors import InputOutput
from dfslib.runtime.disk import Disk
from dfslib.volumes.definitions import Definition
from dfslib.wire.undecodable import UNDECODABLE


class DockerVolume(msgspec.Struct):
    """A volume as this host knows it.

    `subdir` is its absolute DFS path, and `users` are the ids of Docker's active mounts. `token_file` holds the token
    to mount with; if it is empty, the plugin's own token is used.
    """

    name: str
    subdir: str
    created: str
    """The creation time in RFC 3339 format."""
    users: list[str] = []
    token_file: str = ""
    is_shared: bool = False
    """Whether the cluster has had this definition."""

    @property
    def is_reserved(self) -> bool:
        """Whether it is only a name, with no definition (catalog.py)."""
        return not self.subdir

    @property
    def is_host_only(self) -> bool:
        """Whether an older release defined it on this host, and the cluster has not taken it over."""
        return not self.is_shared and not self.is_reserved

    @property
    def definition(self) -> Definition:
        return Definition(self.subdir, self.created, self.token_file)


class State:
    """The volumes of this host. Callers save every change before they reply to Docker."""

    def __init__(self, path: Path, disk: Disk) -> None:
        """Load the state. Raises InputOutput if the file exists but cannot be read."""
        self._path = path
        self._disk = disk
        self.volumes: dict[str, DockerVolume] = {}
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            return
        except OSError as error:
            raise InputOutput(str(error), str(path)) from error
        try:
            self.volumes = {volume.name: volume for volume in msgspec.json.decode(data, type=list[DockerVolume])}
        except UNDECODABLE as error:
            raise InputOutput(f"invalid volume plugin state: {error}", str(path)) from None

    def save(self) -> None:
        """Write the state atomically. Raises InputOutput."""
        try:
            self._disk.replace_file(self._path, msgspec.json.encode(list(self.volumes.values())))
        except OSError as error:
            raise InputOutput(str(error), str(self._path)) from error
