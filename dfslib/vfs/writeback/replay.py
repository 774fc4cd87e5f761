"""Replays unflushed operations that the namenode has refused, because others went on after this mount was evicted.

Each operation is sent alone. One that still applies is applied, and nothing that others have made is removed or
overwritten:

| operation | conflict | outcome |
|---|---|---|
| create, link, rename | the new name is taken, or its directory is gone | it goes to /lost+found/MOUNT/PATH |
| mkdir | a directory has the name | the two are merged; entries that collide stay in /lost+found |
| write, truncate | others have changed or removed the file | the bytes go to a new file in /lost+found |
| unlink, rmdir, rename | others have replaced, written or filled what it is about | it is skipped |

A displaced inode keeps its number, so later operations on it, or inside it, apply unchanged. That is why a directory is
first completed in /lost+found and merged at the end. If the mount dies halfway, what was displaced stays there.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from dfslib.errors import AccessDenied, DfsError, InputOutput
from dfslib.model import Attr, InodeId
from dfslib.runtime.logs import event
from dfslib.vfs.cache.dentries import Name
from dfslib.vfs.writeback.lost_found import LostFound, look, permissions
from dfslib.wire import session as wire

log = logging.getLogger("dfs.leases")

_PAGE: Final = 256

_Naming = wire.Create | wire.Link | wire.Unlink | wire.Rmdir | wire.Rename


class Channel(Protocol):
    """Requests to the namenode. Both calls retry through outages and lost sessions, and raise only permanent errors."""

    async def follow(self, steps: list[wire.Step]) -> None: ...
    async def request(self, operation: wire.Operation) -> wire.Result: ...


class _Displaced(NamedTuple):
    """A step that was rejected with `error`, and its name (`place`) and path (`stored`) in /lost+found."""

    place: Name
    stored: str
    step: wire.Step
    error: DfsError


class Replay:
    """One replay.

    `mount` is the mount's name. `paths` holds the cached paths of the inodes in `located`. `written` and `created` hold
    the attributes of the inodes that the steps write and create. `conflict` is called for each step that is not applied
    as its program saw it.
    """

    def __init__(
        self, channel: Channel, mount: str, paths: Mapping[InodeId, str], written: Mapping[InodeId, Attr],
        created: Mapping[InodeId, Attr], conflict: Callable[[wire.Step, DfsError], None],
    ) -> None:  # fmt: skip
        self._channel = channel
        self._paths = paths
        self._written = written
        self._created = created
        self._conflict = conflict
        self._displaced: dict[Name, _Displaced] = {}
        """By the name that programs saw."""
        self._copies: dict[InodeId, InodeId] = {}
        """For each conflicting file, the file in /lost+found that receives its writes."""
        self._made: set[InodeId] = set()
        self._lost_found = LostFound(channel.request, mount, self._made)

    async def apply(self, step: wire.Step) -> None:
        """Raises DfsError if the step can be neither applied nor stored elsewhere."""
        if step.ino in self._copies and not isinstance(step.operation, wire.Open | wire.Close):
            await self._apply_to_copy(step)
            return
        if isinstance(step.operation, wire.Create):
            self._made.add(step.ino)
        try:
            await self._follow(step)
        except (InputOutput, AccessDenied):  # no conflict: it would fail anywhere
            raise
        except DfsError as error:
            await self._resolve(step, error)

    async def finish(self) -> None:
        """Merge displaced directories, and report what stays in /lost+found."""
        for name, (place, stored, step, error) in list(self._displaced.items()):
            try:
                is_merged = await self._merge(place, name)
            except DfsError as failure:
                log.warning(event("cannot merge a directory", path=self._path(name), reason=failure))
                is_merged = False
            if not is_merged:
                self._report(step, error, stored)
        await self._lost_found.remove_empty_folders()

    # ------------------------------------------------------------------------------------------------ conflicts

    async def _follow(self, step: wire.Step, then: Iterable[wire.SetAttr] = ()) -> None:
        """Send a step, with displaced names replaced by their places. `then` is applied in the same transaction."""
        operation = step.operation
        if isinstance(operation, wire.Unlink | wire.Rmdir | wire.Rename):
            parent, name = self._place(_name(operation))
            operation = replace(operation, parent=parent, name=name)
        if isinstance(operation, wire.Rename):
            operation = _with_new_name(operation, self._place(_new_name(operation)))
        more = (wire.Step(one, step.time_ns, step.ino) for one in then)
        await self._channel.follow([replace(step, operation=operation), *more])
        done = step.operation
        if isinstance(done, wire.Unlink | wire.Rmdir) or (isinstance(done, wire.Rename) and not done.exchange):
            self._displaced.pop(_name(done), None)

    def _place(self, name: Name) -> Name:
        return self._displaced[name].place if name in self._displaced else name

    async def _resolve(self, step: wire.Step, error: DfsError) -> None:
        """The namenode may also have applied the step so long ago that it does not remember the request."""
        operation = step.operation
        if isinstance(operation, wire.Write) or is_truncation(step):
            await self._copy(step, error)
        elif isinstance(operation, wire.Create):
            if await self._attr(step.ino) is None:
                await self._displace(step, operation, error)
        elif isinstance(operation, wire.Link):
            await self._resolve_link(step, operation, error)
        elif isinstance(operation, wire.Rename):
            await self._resolve_rename(step, operation, error)
        elif not isinstance(operation, wire.Unlink | wire.Rmdir) or await self._find(_name(operation)) is not None:
            self._report(step, error)

    async def _resolve_link(self, step: wire.Step, link: wire.Link, error: DfsError) -> None:
        if (file := await self._attr(step.ino)) is None or not file.nlink or file.immutable:
            self._report(step, error)
        elif not await self._leads_to(_name(link), step.ino):
            await self._displace(step, link, error)

    async def _resolve_rename(self, step: wire.Step, rename: wire.Rename, error: DfsError) -> None:
        moved, target = await self._find(self._place(_name(rename))), await self._find(self._place(_new_name(rename)))
        if target is not None and target.ino == step.ino:
            return
        if moved is None or moved.ino != step.ino or moved.immutable or rename.exchange:
            self._report(step, error)
            return
        step = replace(step, replaced=wire.NOTHING, version=0)
        if target is None:  # what it replaced is gone already
            with suppress(DfsError):
                await self._follow(step)
                return
        if moved.is_dir and step.ino not in self._made:  # others may be working in it: it keeps its old name
            self._report(step, error)
        else:
            await self._displace(step, rename, error)

    async def _displace(
        self, step: wire.Step, operation: wire.Create | wire.Link | wire.Rename, error: DfsError
    ) -> None:
        """Give the step's inode a name in /lost+found instead of its new one.

        A new inode keeps what it has inherited from its own directory, to which it or its entries may yet be moved.
        """
        inherited = permissions(step.ino, self._created[step.ino]) if isinstance(operation, wire.Create) else []

        async def put(place: Name) -> Name:
            await self._follow(replace(step, operation=_with_new_name(operation, place)), inherited)
            return place

        name = _new_name(operation)
        place, stored = await self._lost_found.store_in_project(self._path(name), put)
        self._displaced[name] = _Displaced(place, stored, step, error)

    async def _copy(self, step: wire.Step, error: DfsError) -> None:
        """Write to a new file instead. It has the unflushed bytes only: the earlier ones went with the original."""
        copy, stored = await self._lost_found.new_file(self._paths[step.ino], self._written[step.ino])
        self._copies[step.ino] = copy
        await self._apply_to_copy(step)
        self._report(step, error, stored)

    async def _apply_to_copy(self, step: wire.Step) -> None:
        """The original's names stay as they are: it lacks the mount's bytes, so it must not replace another file."""
        copy, operation = self._copies[step.ino], step.operation
        if isinstance(operation, wire.Write):
            await self._channel.follow([wire.Step(replace(operation, ino=copy, version=0), step.time_ns, copy)])
        elif isinstance(operation, wire.SetAttr):
            await self._channel.follow([wire.Step(replace(operation, ino=copy), step.time_ns, copy)])
        else:
            self._report(step, InputOutput("an earlier write to this file has conflicted"))

    def _report(self, step: wire.Step, error: DfsError, stored: str = "") -> None:
        what = "conflicting change stored in lost+found" if stored else "conflicting change skipped"
        where = {"stored": stored} if stored else {}
        kind = type(step.operation).__name__
        log.error(event(what, step=kind, **paths_of(step, self._paths), **where, inode=step.ino, reason=error))
        self._conflict(step, error)

    # -------------------------------------------------------------------------------------------------- merging

    async def _merge(self, place: Name, name: Name) -> bool:
        """Move `place` to `name`, entry by entry if both are directories. Return whether nothing is left over."""
        if (top := await self._find(place)) is None:
            return False
        is_complete = True
        pending, emptied = [(place, top, name)], []
        while pending:
            source, moved, target = pending.pop()
            if (found := await self._find(target)) is None:
                with suppress(DfsError):  # the lookup below shows the outcome
                    await self._channel.request(wire.Rename(*source, *target, noreplace=True))
                found = await self._find(target)
            if found is not None and found.ino == moved.ino:
                continue
            if found is not None and found.is_dir and moved.is_dir:
                emptied.append(source)
                entries = await self._entries(moved.ino)
                pending += [((moved.ino, one), attr, (found.ino, one)) for one, attr in entries]
            else:
                is_complete = False
        for directory in reversed(emptied):
            with suppress(DfsError):  # entries that collide stay in it
                await self._channel.request(wire.Rmdir(*directory))
        return is_complete

    async def _entries(self, directory: InodeId) -> list[tuple[bytes, Attr]]:
        found: list[tuple[bytes, Attr]] = []
        while True:
            page = await self._channel.request(wire.ReadDirectory(directory, found[-1][0] if found else b"", _PAGE))
            assert isinstance(page, wire.Entries)
            found += [(entry.name, entry.attr) for entry in page.entries]
            if not page.more:
                return found

    # -------------------------------------------------------------------------------------------------- lookups

    async def _leads_to(self, name: Name, ino: InodeId) -> bool:
        return (found := await self._find(name)) is not None and found.ino == ino

    async def _find(self, name: Name) -> Attr | None:
        return await look(self._channel.request, wire.Lookup(*name))

    async def _attr(self, ino: InodeId) -> Attr | None:
        return await look(self._channel.request, wire.GetAttr(ino))

    def _path(self, name: Name) -> str:
        return _joined(self._paths, name)


def is_truncation(step: wire.Step) -> bool:
    return isinstance(step.operation, wire.SetAttr) and step.operation.size is not None


def located(step: wire.Step) -> Iterable[InodeId]:
    """Return the inodes whose paths locate the step."""
    operation = step.operation
    if isinstance(operation, wire.Rename):
        return operation.parent, operation.new_parent
    return (operation.parent if isinstance(operation, _Naming) else step.ino,)


def paths_of(step: wire.Step, paths: Mapping[InodeId, str]) -> dict[str, str]:
    """Return the step's paths as log fields. `paths` must cover the inodes in `located`."""
    operation = step.operation
    if isinstance(operation, wire.Rename):
        return {"path": _joined(paths, _name(operation)), "to": _joined(paths, _new_name(operation))}
    return {"path": _joined(paths, _name(operation)) if isinstance(operation, _Naming) else paths[step.ino]}


def _joined(paths: Mapping[InodeId, str], name: Name) -> str:
    return f"{paths[name[0]].rstrip('/')}/{os.fsdecode(name[1])}"


def _name(operation: _Naming) -> Name:
    return operation.parent, operation.name


def _new_name(operation: wire.Create | wire.Link | wire.Rename) -> Name:
    return (operation.new_parent, operation.new_name) if isinstance(operation, wire.Rename) else _name(operation)


def _with_new_name(
    operation: wire.Create | wire.Link | wire.Rename, name: Name
) -> wire.Create | wire.Link | wire.Rename:
    if isinstance(operation, wire.Rename):
        return replace(operation, new_parent=name[0], new_name=name[1])
    return replace(operation, parent=name[0], name=name[1])
