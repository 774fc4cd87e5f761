"""Which volumes exist: the cluster's definitions, and this host's copy of them.

Docker takes any error from a lookup to mean that the driver has no such volume, and then creates one on the host's
disk. So a lookup fails only if the cluster has said that the name is unknown. Without an answer the name is reserved:
it exists for Docker, and cannot be mounted until the cluster defines it or the operator removes it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dfslib.errors import Exists, InputOutput, NotFound, Unavailable
from dfslib.runtime.clocks import Clock, format_utc
from dfslib.runtime.logs import event
from dfslib.volumes.definitions import Definition, Definitions, SharedFile, check_name, define, size_of, update
from dfslib.volumes.state import DockerVolume, State

log = logging.getLogger("dfs.volumes")

WAIT_S: Final = 15.0
"""The timeout if there is no local copy to use: longer than a namenode restart, shorter than Docker's timeout."""
_REFRESH_S: Final = 2.0
"""The timeout if the local copy can be used instead."""
_RETRY_S: Final = 10.0
"""After a failure the local copy answers at once for this long: Docker looks up every volume when it starts."""
_ANONYMOUS: Final = re.compile(r"[0-9a-f]{64}")
"""Names that Docker generates. No other host can have defined one, so they are never reserved."""


class Catalog:
    def __init__(self, state: State, file: SharedFile, clock: Clock) -> None:
        self._state = state
        self._file = file
        self._clock = clock
        self._lock = asyncio.Lock()
        """Held from reading the cluster's file until the copy has it, so that the copy never goes back in time."""
        self._retry_at_s = float("-inf")
        self._warned: set[str] = set()

    async def find(self, name: str) -> DockerVolume:
        """Return the volume, which may be only a reserved name. Raises NotFound, InvalidArgument."""
        check_name(name)
        if name in self._state.volumes or _ANONYMOUS.fullmatch(name):
            await self.refresh()
        else:
            try:
                await self._update(lambda _: {}, WAIT_S)
            except Unavailable as error:
                if name not in self._state.volumes:
                    log.warning(event("volume name reserved", volume=name, reason=error))
                    self._state.volumes[name] = DockerVolume(name, "", format_utc(self._clock.wall_ns()))
                    self._save_copy()
        return self.known(name)

    def known(self, name: str) -> DockerVolume:
        """Return the volume from this host's copy. Raises NotFound."""
        if name not in self._state.volumes:
            raise NotFound(f"there is no volume {name}")
        return self._state.volumes[name]

    async def defined(self, name: str) -> DockerVolume:
        """Return a volume that can be mounted. Raises NotFound, Unavailable."""
        if not (await self.find(name)).is_reserved:
            return self.known(name)
        try:
            await self._update(lambda _: {}, WAIT_S)
        except Unavailable as error:
            reason = error.message
        else:
            reason = "the cluster did not answer when the name was first used, and has no such volume"
        if self.known(name).is_reserved:
            raise Unavailable(
                f"the volume {name} is not defined: {reason}. If it is a new volume, run `docker volume rm {name}`, "
                "then `docker volume create` with the driver that you want"
            )
        return self.known(name)

    async def create(self, name: str, options: dict[str, str]) -> None:
        """Define a volume. Raises InvalidArgument, Unavailable, or Exists if it has another directory or token file."""
        new = define(name, options, format_utc(self._clock.wall_ns()))
        size_bytes = size_of(options)

        def add(found: Definitions) -> Definitions:
            local, shared = self._state.volumes.get(name), found.get(name)
            if local is not None and local.is_host_only:
                _require_same(name, local.definition, new)
                return {}
            if shared is not None and not shared.is_removed:
                _require_same(name, shared, new)
                return {}
            return {name: new}

        if size_bytes is not None:  # first, so that no host can use the volume without its quota
            is_new = bool(add(await self._update(lambda _: {}, WAIT_S)))
            await asyncio.to_thread(self._file.limit, new, size_bytes, is_new=is_new)
        await self._update(add, WAIT_S)

    async def remove(self, volume: DockerVolume) -> None:
        """Remove it for all hosts, or for this one if the cluster does not have it. Raises Unavailable."""

        def mark(found: Definitions) -> Definitions:
            shared = found.get(volume.name, volume.definition)
            return {volume.name: replace(shared, is_removed=True)} if shared.matches(volume.definition) else {}

        if volume.is_shared:
            await self._update(mark, WAIT_S)
        else:
            self._state.volumes.pop(volume.name, None)
            self._state.save()

    async def refresh(self) -> None:
        """Update the copy, and give the cluster the definitions that it lacks, if it answers soon."""
        if self._clock.monotonic_s() >= self._retry_at_s:
            with contextlib.suppress(Unavailable):  # logged by `_update`; the copy answers
                # a separate step: the token may be read-only
                if self._missing(await self._update(lambda _: {}, _REFRESH_S)):
                    await self._update(self._missing, _REFRESH_S)

    async def keep_refreshed(self) -> None:
        """Run until cancelled. Takes over this host's older definitions as soon as the cluster answers."""
        while True:
            await self.refresh()
            await asyncio.sleep(_RETRY_S)

    def _missing(self, found: Definitions) -> Definitions:
        return {
            name: volume.definition
            for name, volume in self._state.volumes.items()
            if not volume.is_reserved and (name not in found or (found[name].is_removed and volume.is_host_only))
        }

    async def _update(self, change: Callable[[Definitions], Definitions], timeout_s: float) -> Definitions:
        try:
            async with asyncio.timeout(timeout_s), self._lock:
                found = await update(self._file, change)
                self._copy(found)
        except (TimeoutError, Unavailable) as error:
            reason = error.message if isinstance(error, Unavailable) else "the cluster does not answer"
            self._retry_at_s = self._clock.monotonic_s() + _RETRY_S
            log.warning(event("cannot synchronize volume definitions", reason=reason))
            raise Unavailable(reason) from None
        return found

    def _copy(self, found: Definitions) -> None:
        """Merge the cluster's definitions into the local copy, except for volumes in use or defined only here."""
        volumes = self._state.volumes
        before = dict(volumes)
        is_changed = False
        for name, shared in found.items():
            local = volumes.get(name)
            if shared.is_removed:
                if local is not None and local.is_shared and not local.users:
                    del volumes[name]
            elif local is not None and shared.matches(local.definition):
                is_changed |= not local.is_shared
                local.is_shared = True
            elif local is None or not (local.is_host_only or local.users):
                volumes[name] = DockerVolume(name, shared.subdir, shared.created, [], shared.token_file, is_shared=True)
            elif name not in self._warned:
                self._warned.add(name)
                log.warning(event("this host defines the volume differently", volume=name, cluster=shared.subdir))
        if is_changed or volumes != before:
            self._save_copy()

    def _save_copy(self) -> None:
        """A full disk must not fail a lookup, which Docker would answer with a local volume."""
        try:
            self._state.save()
        except InputOutput as error:
            log.warning(event("cannot save the volume definitions", reason=error))


def _require_same(name: str, known: Definition, new: Definition) -> None:
    if known.subdir != new.subdir:
        raise Exists(f"the volume {name} already exists with subdir={known.subdir}")
    if known.token_file != new.token_file:
        raise Exists(f"the volume {name} already exists with token_file={known.token_file or '(none)'}")
