"""Finds places below /lost+found/MOUNT/ for what an evicted mount cannot store under its own name."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from typing import Final, TypeVar

from msgspec.structs import replace

from dfslib.errors import AccessDenied, DfsError, Exists, NotFound, NotPermitted
from dfslib.model import LOST_FOUND, NAME_MAX, ROOT, AclChange, Attr, FileType, InodeId, numbered
from dfslib.peer.session.client import Call
from dfslib.security.acl import ACCESS_XATTR, ACL_XATTRS, permission_xattr
from dfslib.vfs.cache.dentries import Name
from dfslib.wire import session as wire

_ATTEMPTS: Final = 3
"""Another mount may remove an empty directory on the path, or take the name."""

T = TypeVar("T")


class LostFound:
    """`mount` is the mount's name. `displaced` holds programs' directories, which are not used as path components.

    Nothing is stored in or below the directory `avoided`, which the paths lead through.
    """

    def __init__(self, request: Call, mount: str, displaced: Container[InodeId] = (), avoided: str = "") -> None:
        self._avoided = os.fsencode(avoided)
        self._request = request
        self._mount = mount
        self._displaced = displaced
        self._folders: list[Name] = []
        """The directories that were created here, parents first."""

    async def store(self, path: str, put: Callable[[Name], Awaitable[T]]) -> tuple[T, str]:
        """Call `put` with an unused name for `path`. Return its result and the path of that name."""
        for _ in range(_ATTEMPTS - 1):
            with suppress(DfsError):
                return await self._store(path, put)
        return await self._store(path, put)

    async def store_in_project(self, path: str, put: Callable[[Name], Awaitable[T]]) -> tuple[T, str]:
        """Like `store`, but use the `lost+found` of the project that contains `path`, which no entry can leave."""
        top, top_path = ROOT, b""
        with suppress(DfsError):  # as when others remove the project meanwhile
            for name in path_components(path)[:-1]:
                if (found := await look(self._request, wire.Lookup(top, name))) is None:
                    break
                top, top_path = found.ino, top_path + b"/" + name
                if found.project == found.ino:
                    return await self._store_below(top, top_path, path, put)
        return await self.store(path, put)

    async def new_file(self, path: str, like: Attr) -> tuple[InodeId, str]:
        """Create an empty file with the owner and permissions of another. Return it and its path."""
        mode = like.unprivileged_mode
        ino, stored = await self.store(
            path, lambda name: self._create(wire.Create(*name, FileType.FILE, mode, like.uid, like.gid))
        )
        if like.acl:  # without it, the owning group would get the rights of the mask
            await self._request(_set_acl(ino, like, ACCESS_XATTR))
        return ino, stored

    async def remove_empty_folders(self) -> None:
        for folder in self._folders[::-1]:
            with suppress(DfsError):  # it is not empty
                await self._request(wire.Rmdir(*folder))

    async def _store(self, path: str, put: Callable[[Name], Awaitable[T]]) -> tuple[T, str]:
        """If the mount's token may not write to the root, use the highest directory on the path that it may."""
        top, top_path = ROOT, b""
        for name in path_components(path)[:-1]:
            try:
                return await self._store_below(top, top_path, path, put)
            except (AccessDenied, NotPermitted):
                found = await look(self._request, wire.Lookup(top, name))
                if found is None or not found.is_dir:
                    raise
                top, top_path = found.ino, top_path + b"/" + name
        return await self._store_below(top, top_path, path, put)

    async def _store_below(
        self, here: InodeId, stored: bytes, path: str, put: Callable[[Name], Awaitable[T]]
    ) -> tuple[T, str]:
        if self._avoided and (stored + b"/").startswith(self._avoided.rstrip(b"/") + b"/"):
            raise AccessDenied("the token may not write to any directory above the volume")
        *folders, last = [LOST_FOUND, *path_components(f"{self._mount}/{path}")]
        for folder in folders:
            here, name = await self._folder(here, folder)
            stored += b"/" + name
        for name in numbered(last):
            if await look(self._request, wire.Lookup(here, name)) is None:
                return await put((here, name)), os.fsdecode(stored + b"/" + name)
        raise Exists("no unused name is left in /lost+found; remove old entries there")

    async def _folder(self, parent: InodeId, wanted: bytes) -> tuple[InodeId, bytes]:
        """Find or create a directory. The files may have been private, so another user's directory is not used."""
        for name in numbered(wanted):
            if (found := await look(self._request, wire.Lookup(parent, name))) is None:
                new = wire.Create(parent, name, FileType.DIRECTORY, 0o700, os.geteuid(), os.getegid())
                self._folders.append((parent, name))
                return await self._create(new), name
            if found.is_dir and found.uid in (0, os.geteuid()) and found.ino not in self._displaced:
                return found.ino, name
        raise Exists("no unused name is left in /lost+found; remove old entries there")

    async def _create(self, request: wire.Create) -> InodeId:
        answer = await self._request(replace(request, is_salvage=True))
        assert isinstance(answer, wire.Attributes)
        return answer.attr.ino


def path_components(path: str) -> list[bytes]:
    return [part[:NAME_MAX] for part in os.fsencode(path).split(b"/") if part not in (b"", b".", b"..")]


def permissions(ino: InodeId, like: Attr) -> list[wire.SetAttr]:
    """Return the requests that give an inode the ACLs, mode and group in `like`."""
    if like.type is FileType.SYMLINK:
        return [wire.SetAttr(ino, gid=like.gid)]
    return [*(_set_acl(ino, like, name) for name in ACL_XATTRS), wire.SetAttr(ino, like.mode, gid=like.gid)]


def _set_acl(ino: InodeId, like: Attr, name: bytes) -> wire.SetAttr:
    return wire.SetAttr(ino, acl=AclChange(name != ACCESS_XATTR, permission_xattr(like, name)))


async def look(request: Call, query: wire.Lookup | wire.GetAttr) -> Attr | None:
    """Return the attributes of a name or an inode, or None if it does not exist."""
    try:
        answer = await request(query)
    except NotFound:
        return None
    assert isinstance(answer, wire.Attributes)
    return answer.attr
