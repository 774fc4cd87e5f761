"""A volume plugin's local state: its copy of the volume definitions, and which containers use them. One JSON file."""

from __future__ import annotations

from pathlib import Path

import msgspec

from dfslib.errors import InputOutput
from dfslib.mount.volumes.definitions import Definition
from dfslib.runtime.disk import Disk
from dfslib.wire.undecodable import UNDECODABLE


class DockerVolume(msgspec.Struct):
    """`subdir`: of the tree, absolute. `users`: the ids under which Docker has it mounted. `token_file`: has the token
    with which it is mounted; "": as the plugin itself would be."""

    name: str
    subdir: str
    created: str
    """When, as RFC 3339 has it."""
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
    """Every change is on the disk before it is answered."""

    def __init__(self, path: Path, disk: Disk) -> None:
        """Raises InputOutput where the file is there and cannot be read."""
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
            raise InputOutput(f"not the state of a volume plugin: {error}", str(path)) from None

    def save(self) -> None:
        """Raises InputOutput."""
        try:
            self._disk.replace_file(self._path, msgspec.json.encode(list(self.volumes.values())))
        except OSError as error:
            raise InputOutput(str(error), str(self._path)) from error
