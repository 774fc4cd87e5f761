"""Describes volumes for clients."""

from __future__ import annotations

from collections.abc import Container, Iterator
from itertools import islice
from typing import Final

from dfslib.errors import AccessDenied
from dfslib.model import InodeId
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.volumes import rights
from dfslib.tree import projects, records, volumes
from dfslib.tree.exports import find_export
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.volumes import Volume
from dfslib.wire.volumes import State, VolumeBody, VolumeId, VolumesBody, VolumeUserBody

_PAGE: Final = 1000
_MEASURED_MAX: Final = 100_000
"""The most entries that one request reads to measure volumes that are not projects: about a second in a thread."""


class Describer:
    """Describes volumes to one client in one transaction. `connected` holds the ids of the connected sessions.

    With `sizes`, volumes that are not projects are measured by walking them, as far as _MEASURED_MAX allows.
    """

    def __init__(self, txn: ReadTxn, who: Principal, connected: Container[str], *, sizes: bool = False) -> None:
        self._txn = txn
        self._who = who
        self._connected = connected
        self._left = _MEASURED_MAX if sizes and who.user is None else 0

    def page(self, definitions: str | None, after: VolumeId | None, *, removed: bool) -> VolumesBody:
        """List the volumes that the client may see. `removed` adds the removed ones whose directory is left behind.

        Raises AccessDenied if it asks for a definitions directory that it may not list in full.
        """
        if definitions is not None and not rights.covers_definitions(self._txn, self._who, definitions):
            raise AccessDenied(f"listing all volumes of {definitions} needs a token that may write that directory")
        found = list(islice(self._listed(definitions, after, removed), _PAGE))
        return VolumesBody([self.body(one) for one in found], found[-1].id.path if len(found) == _PAGE else None)

    def _listed(self, definitions: str | None, after: VolumeId | None, removed: bool) -> Iterator[Volume]:
        txn, who = self._txn, self._who
        used = {one.subdir for one in volumes.scan_volumes(txn) if not one.removed_ns} if removed else set()
        for one in volumes.scan_volumes(txn, definitions, after):
            if not one.removed_ns:
                if rights.may_see(txn, who, one):
                    yield one
            elif removed and one.subdir not in used and self._directory(one) is not None:
                yield one

    def body(self, volume: Volume) -> VolumeBody:
        top = self._directory(volume)
        project = None if top is None else projects.find_project(self._txn, top)
        if top is None:
            size_bytes = None
        elif project is None or projects.find_phase(self._txn, top) is not None:
            size_bytes = self._measure(top)
        else:
            size_bytes = project.usage.bytes - project.usage.orphan_bytes
        live = (use for use in volumes.scan_uses(self._txn, volume.id) if volumes.is_live(self._txn, use))
        return VolumeBody(
            name=volume.id.name, definitions=volume.id.definitions, subdir=volume.subdir, access=volume.access,
            state=_state(volume), created_ns=volume.created_ns, create=volume.create, uid=volume.uid, gid=volume.gid,
            mode=volume.mode, token_file=volume.token_file, timeout=volume.timeout, exists=top is not None,
            bytes=size_bytes, max_bytes=None if project is None else project.max_bytes,
            users=[VolumeUserBody(use.host, use.writes, use.session in self._connected) for use in live],
        )  # fmt: skip

    def _directory(self, volume: Volume) -> InodeId | None:
        """Return the volume's directory, or None if it is not in the metadata or the client may not know of it."""
        if not rights.covers(self._txn, self._who, volume.subdir):
            return None
        site = volumes.site_of(self._txn, volume.subdir)
        return None if site.rest else site.directory

    def _measure(self, top: InodeId) -> int | None:
        """Return the bytes of data below a directory, or None if that takes too long. Exports are not counted."""
        if self._left <= 0 or find_export(self._txn, top) is not None:
            return None
        waiting, files = [top], dict[InodeId, int]()
        while waiting:
            for attr in (entry.attr for entry in records.scan_entries(self._txn, waiting.pop())):
                self._left -= 1
                if self._left < 0:
                    return None
                if attr.is_dir:
                    waiting.append(attr.ino)
                else:
                    files[attr.ino] = attr.allocated
        return sum(files.values())


def _state(volume: Volume) -> State:
    if volume.removed_ns:
        return "removed"
    if volume.cloning is not None:
        return "cloning"
    return "rolling-back" if volume.rollbacks else "ready"
