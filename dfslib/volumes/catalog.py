"""Which volumes exist: the namenode's records, and this host's memory of them.

Docker sends a lookup for every name that it does not know, also for volumes that have nothing to do with DFS. It takes
any error to mean that the driver has no such volume, and then creates one on the host's disk. So while the cluster
does not answer, a name that this host has seen exists and any other does not. A name is forgotten only when the
cluster says that the volume was removed, and not when it merely lacks it, as after a restore from an older backup.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final

import msgspec

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.results import VolumeInfo
from dfslib.errors import DfsError, NotFound, Unavailable
from dfslib.runtime.logs import event
from dfslib.volumes.cluster import WAIT_S, Cluster
from dfslib.volumes.known import Known, KnownVolumes
from dfslib.wire.volumes import check_volume_name, parse_options

log = logging.getLogger("dfs.volumes")

REFRESH_EVERY_S: Final = 5.0
_CONFIRM_S: Final = 2.0
"""The timeout of a lookup that this host's memory can answer as well."""
_DISCOVER_S: Final = 5.0
"""The timeout of a lookup of an unknown name. It is longer, because giving up may create a local volume."""
_PROBE_S: Final = 1.0
"""The same during an outage, in case it has just ended. Known names then need no request at all."""


class Catalog:
    """`migrate` imports the definitions of older releases, unless that is done. It raises DfsError."""

    def __init__(self, cluster: Cluster, known: KnownVolumes, migrate: Callable[[], Awaitable[None]]) -> None:
        self._cluster = cluster
        self._known = known
        self._migrate = migrate
        self._has_answered = False
        self._failure: DfsError | None = None
        """Why the last lookup failed."""
        self._import_failure = ""

    def is_cluster_up(self) -> bool:
        """Return whether the last lookup has succeeded."""
        return self._has_answered and self._failure is None

    async def find(self, name: str) -> Known:
        """Return a volume, quickly. Raises NotFound, or InvalidArgument for an invalid name."""
        check_volume_name(name)
        with contextlib.suppress(DfsError):  # logged; the memory answers
            if self._known.get(name) is None:
                await self._look_up(name, _PROBE_S if self._is_down else _DISCOVER_S)
            elif not self._is_down:
                await self._look_up(name, _CONFIRM_S)
        if (known := self._known.get(name)) is None:
            raise NotFound(f"there is no volume {name}")
        return known

    async def all(self) -> list[Known]:
        """Return all volumes, quickly."""
        if not self._is_down:
            await self.refresh(_CONFIRM_S)
        return self._known.all()

    async def definition(self, name: str, timeout_s: float) -> VolumeInfo:
        """Return the cluster's record of a volume, with the path by which this process reads its token file.

        Raises NotFound, Unavailable or the cluster's refusal.
        """
        check_volume_name(name)
        if (volume := await self._look_up(name, timeout_s)) is not None:
            path = volume.token_file and str(self._cluster.locate(volume.token_file))
            return msgspec.structs.replace(volume, token_file=path)
        if self._known.get(name) is None:
            raise NotFound(f"there is no volume {name}")
        raise NotFound(
            f"this host has seen the volume {name}, but the cluster at {self._cluster.url} has no record of it: if "
            f"that is the right cluster, run `docker volume rm {name}` on this host and create the volume again"
        )

    async def create(self, name: str, given: dict[str, str]) -> None:
        """Define a volume, unless it exists with the same directory and token file. Raises DfsError."""
        check_volume_name(name)
        options = parse_options(given)
        is_new = await self._look_up(name, WAIT_S) is None
        if not is_new:  # a service repeats its options at every start, also after `dfs volume set`
            options = msgspec.structs.replace(options, access=None)
        arguments = {"definitions": self._definitions(name), **msgspec.structs.asdict(options)}
        async with self._cluster.client() as namenode:
            volume: VolumeInfo = await namenode.create_volume(name, **arguments)
        if options.token_file:
            try:  # The plugin's token defines the name. The volume's own must work too, and creates the directory.
                async with self._cluster.client(token_file=options.token_file) as namenode:
                    needs_quota = options.size is not None and not volume.exists
                    if needs_quota or not await namenode.isdir(volume.subdir):  # otherwise it may be read-only
                        await namenode.create_volume(name, **arguments)
            except DfsError:
                if is_new:
                    await self.remove(name)
                raise
        self._remember([volume])

    async def remove(self, name: str) -> None:
        """Remove a volume on all hosts. Raises DfsError, such as VolumeInUse."""
        known = self._known.get(name)
        try:
            async with self._cluster.client() as namenode:
                await self._migrate()
                await namenode.remove_volume(name, definitions=self._definitions(name))
        except NotFound:
            if known is None:
                raise
        self._known.update(drop=[known] if known else [])

    async def refresh(self, timeout_s: float = _DISCOVER_S) -> None:
        """Remember new volumes, so that they are known before an outage, and forget removed ones."""
        before = self._known.all()
        with contextlib.suppress(DfsError), self._noting_failure(timeout_s):
            async with self._cluster.client(timeout_s) as namenode:
                await self._try_to_migrate()
                volumes: list[VolumeInfo] = await namenode.volumes(definitions=self._cluster.definitions)
                self._remember(volumes)
                names = {volume.name for volume in volumes}
                await self._forget_removed(namenode, [known for known in before if known.name not in names])

    async def _try_to_migrate(self) -> None:
        """A failed import must not hide the volumes that the cluster does have."""
        try:
            await self._migrate()
        except DfsError as error:
            if self._import_failure != str(error):
                log.warning(event("cannot import the volume definitions of older releases", reason=error))
            self._import_failure = str(error)

    @property
    def _is_down(self) -> bool:
        return isinstance(self._failure, Unavailable)

    def _definitions(self, name: str) -> str:
        known = self._known.get(name)
        return (known and known.own_definitions) or self._cluster.definitions

    async def _look_up(self, name: str, timeout_s: float) -> VolumeInfo | None:
        """Return the cluster's record, or None if it has none, and update the memory. Raises DfsError."""
        with self._noting_failure(timeout_s):
            async with self._cluster.client(timeout_s) as namenode:
                volume = await self._record(namenode, name)
                if volume is None:
                    await self._migrate()
                    known = self._known.get(name)
                    volume = await self._record(namenode, name)
                    if volume is None and known is not None:
                        await self._forget_removed(namenode, [known])
        self._remember([volume] if volume else [])
        return volume

    async def _record(self, namenode: AsyncNameNode, name: str) -> VolumeInfo | None:
        try:
            volume: VolumeInfo = await namenode.volume(name, definitions=self._definitions(name))
        except FileNotFoundError:
            return None
        return volume

    def _remember(self, volumes: Iterable[VolumeInfo]) -> None:
        self._known.update(
            Known(volume.name, volume.subdir, volume.created_ns)
            for volume in volumes
            if self._definitions(volume.name) == self._cluster.definitions == volume.definitions
        )

    async def _forget_removed(self, namenode: AsyncNameNode, missing: list[Known]) -> None:
        for known in missing:
            with contextlib.suppress(FileNotFoundError):  # the cluster has lost it, or it is not imported yet
                definitions = self._definitions(known.name)
                record: VolumeInfo = await namenode.volume(known.name, definitions=definitions, removed=True)
                if record.state == "removed":
                    self._known.update(drop=[known])

    @contextlib.contextmanager
    def _noting_failure(self, timeout_s: float) -> Iterator[None]:
        try:
            yield
        except DfsError as error:
            if isinstance(error, Unavailable) and timeout_s < _DISCOVER_S:  # the cluster may only be busy
                raise
            if self._failure is None or str(self._failure) != str(error):
                log.warning(event("cannot look up volumes: only known names exist for Docker", reason=error))
            self._failure = error
            raise
        self._failure, self._has_answered = None, True
