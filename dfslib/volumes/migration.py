"""Imports the volume definitions of releases up to 0.3.0 into the namenode's records.

Those releases kept two files named `volumes.json`: the cluster's in the definitions directory, and each host's copy in
the plugin's directory. The cluster's file is imported first, with its removals. The namenode ignores the import of a
name that it has ever had, so hosts may migrate concurrently, late or repeatedly, and a removed volume never returns.
An imported file is renamed to `volumes.json.migrated`.

A host's copy can hold a definition from before 0.3.0 that differs from the cluster's. The host keeps it, in a
definitions directory of its own, because its containers must not be given another directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import posixpath
from datetime import datetime
from pathlib import Path
from typing import Final

import msgspec

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.results import VolumeInfo
from dfslib.errors import InputOutput, InvalidArgument
from dfslib.runtime.logs import event
from dfslib.volumes.cluster import Cluster
from dfslib.volumes.known import Known, KnownVolumes
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.volumes import check_volume_name, parse_options

log = logging.getLogger("dfs.volumes")

_FILE: Final = "volumes.json"
_MIGRATED: Final = "volumes.json.migrated"


class _Definition(msgspec.Struct, frozen=True):
    """An entry of either file. `name` and `is_shared` are only in a host's, and `is_removed` only in the cluster's.

    `is_shared` says that the cluster has had the definition. An empty `subdir` was a reserved name, not a volume.
    """

    subdir: str
    created: str
    name: str = ""
    token_file: str = ""
    is_shared: bool = False
    is_removed: bool = False

    @property
    def created_ns(self) -> int:
        try:
            return max(0, int(datetime.fromisoformat(self.created).timestamp())) * 10**9
        except ValueError:
            return 0

    def known(self, own_definitions: str | None = None) -> Known:
        return Known(self.name, self.subdir, self.created_ns, own_definitions)


class Migration:
    def __init__(self, folder: Path, host: str, cluster: Cluster, known: KnownVolumes) -> None:
        """Read this host's file, and make its volumes known at once, so that none becomes local in an outage.

        Raises InputOutput if the file is damaged.
        """
        self._file = folder / _FILE
        self._cluster = cluster
        self._own_definitions = posixpath.join(cluster.definitions, "hosts", host)
        self._known = known
        self._lock = asyncio.Lock()
        self._is_done = False
        self._imported: dict[tuple[str, str], VolumeInfo] = {}
        """By definitions directory and name, so that an attempt that has timed out is not repeated from the start."""
        self._local = self._read_local()
        known.update(
            one.known(None if one.is_shared else self._own_definitions)
            for one in self._local
            if known.get(one.name) is None
        )

    async def finish(self) -> None:
        """Import both files, unless that is done. After a cancellation, the next call resumes. Raises DfsError."""
        async with self._lock:
            if not self._is_done:
                async with self._cluster.client() as namenode:
                    await self._import_shared(namenode)
                    await self._import_local(namenode)
                self._is_done = True

    async def _import_shared(self, namenode: AsyncNameNode) -> None:
        path = posixpath.join(self._cluster.definitions, _FILE)
        try:
            entries = msgspec.json.decode(await namenode.cat(path), type=dict[str, _Definition])
        except (FileNotFoundError, NotADirectoryError):
            return
        except UNDECODABLE as error:
            raise _damaged(path, error) from None
        shared = _checked(path, [msgspec.structs.replace(one, name=name) for name, one in entries.items()])
        self._known.update(one.known() for one in shared if not one.is_removed and self._known.get(one.name) is None)
        await self._import(namenode, shared, self._cluster.definitions)
        with contextlib.suppress(FileNotFoundError):  # another host was faster
            await namenode.mv(path, posixpath.join(self._cluster.definitions, _MIGRATED))
        log.info(event("imported the cluster's volume definitions", file=path, count=len(shared)))

    async def _import_local(self, namenode: AsyncNameNode) -> None:
        records = await self._import(namenode, self._local, self._cluster.definitions)
        for one in (one for one in self._local if not one.is_shared):
            record = records[one.name]
            if record.state != "removed" and (record.subdir, record.token_file or "") == (one.subdir, one.token_file):
                self._known.update([one.known()])
            else:
                await self._import(namenode, [one], self._own_definitions)
                log.warning(event("this host keeps its own definition", volume=one.name, subdir=one.subdir))
        with contextlib.suppress(FileNotFoundError):
            self._file.rename(self._file.with_name(_MIGRATED))

    async def _import(
        self, namenode: AsyncNameNode, entries: list[_Definition], definitions: str
    ) -> dict[str, VolumeInfo]:
        """Import entries, and return the cluster's records of their names."""
        for one in entries:
            if (definitions, one.name) not in self._imported:
                self._imported[definitions, one.name] = await _import_one(namenode, one, definitions)
        return {one.name: self._imported[definitions, one.name] for one in entries}

    def _read_local(self) -> list[_Definition]:
        try:
            entries = msgspec.json.decode(self._file.read_bytes(), type=list[_Definition])
        except FileNotFoundError:
            return []
        except (OSError, *UNDECODABLE) as error:
            raise _damaged(str(self._file), error) from None
        return _checked(str(self._file), [one for one in entries if one.subdir])


async def _import_one(namenode: AsyncNameNode, one: _Definition, definitions: str) -> VolumeInfo:
    record: VolumeInfo
    try:  # first, because a host whose token is read-only can only find what another host has imported
        record = await namenode.volume(one.name, definitions=definitions, removed=True)
    except FileNotFoundError:
        record = await namenode.import_volume(
            one.name, one.subdir, one.token_file or None, one.created_ns, one.is_removed, definitions=definitions
        )
    return record


def _checked(path: str, entries: list[_Definition]) -> list[_Definition]:
    """Return the entries if all are valid. Raises InputOutput."""
    try:
        for one in entries:
            check_volume_name(one.name)
            parse_options({"subdir": one.subdir, "token_file": one.token_file})
    except InvalidArgument as error:
        raise _damaged(path, error) from None
    return entries


def _damaged(path: str, error: Exception) -> InputOutput:
    return InputOutput(f"cannot import the volume definitions in {path}: {error}; repair or delete the file")
