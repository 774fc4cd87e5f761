"""Extended attributes on a mount: the supported namespaces, and which callers may use them."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from dfslib.errors import NoAttribute, NotPermitted, NotSupported
from dfslib.model import InodeId
from dfslib.vfs.capabilities import Capability, has_capability
from dfslib.vfs.filesystem import FLUSH_XATTR, Caller
from dfslib.wire import session as wire

_CREATE: Final = 1
_REPLACE: Final = 2
_TRUSTED: Final = b"trusted."
"""Hidden without CAP_SYS_ADMIN (xattr(7)). In listings, the kernel leaves that to the file system."""
_IMMUTABLE: Final = b"trusted.dfs.immutable"
"""Never listed: `cp -a` and `rsync -X` would set it on a copy that they have not finished."""


class Xattrs:
    def __init__(self, call: Callable[[Caller, InodeId, wire.Operation], Awaitable[wire.Result]]) -> None:
        """`call` sends a request about an inode."""
        self._call = call

    async def get(self, caller: Caller, ino: InodeId, name: bytes) -> bytes:
        require_possible(name)
        if _is_forbidden(caller, name):
            raise NoAttribute
        answer = await self._call(caller, ino, wire.GetXattr(ino, name))
        assert isinstance(answer, wire.Value)
        return answer.value

    async def set(self, caller: Caller, ino: InodeId, name: bytes, value: bytes, flags: int) -> None:
        _check_change(caller, name)
        operation = wire.SetXattr(ino, name, value, bool(flags & _CREATE), bool(flags & _REPLACE))
        await self._call(caller, ino, operation)

    async def list(self, caller: Caller, ino: InodeId) -> list[bytes]:
        answer = await self._call(caller, ino, wire.ListXattrs(ino))
        assert isinstance(answer, wire.Names)
        names = [name for name in answer.names if name != _IMMUTABLE]
        trusted = [name for name in names if name.startswith(_TRUSTED)]
        if not trusted or has_capability(caller, Capability.SYS_ADMIN):
            return names
        return [name for name in names if name not in trusted]

    async def remove(self, caller: Caller, ino: InodeId, name: bytes) -> None:
        _check_change(caller, name)
        await self._call(caller, ino, wire.RemoveXattr(ino, name))

    async def set_immutable(self, caller: Caller, ino: InodeId, *, immutable: bool) -> None:
        """Set or clear the immutable flag, which the namenode exposes as an attribute."""
        if not has_capability(caller, Capability.LINUX_IMMUTABLE):
            raise NotPermitted("changing the immutable flag needs CAP_LINUX_IMMUTABLE")
        operation = wire.SetXattr(ino, _IMMUTABLE, b"") if immutable else wire.RemoveXattr(ino, _IMMUTABLE)
        with suppress(NoAttribute):  # another client has cleared it
            await self._call(caller, ino, operation)


def require_possible(name: bytes) -> None:
    """Raise NoAttribute or NotSupported for a name that no file can have.

    The kernel requests one on every write, and ls(1) one per file until it learns that labels are unsupported.
    """
    if name == FLUSH_XATTR:
        return
    if name.startswith(b"security.") and name != b"security.selinux":
        raise NoAttribute
    _check(name)


def _check_change(caller: Caller, name: bytes) -> None:
    _check(name)
    if _is_forbidden(caller, name):
        raise NotPermitted


def _is_forbidden(caller: Caller, name: bytes) -> bool:
    """Return whether the caller lacks the privilege for a `trusted.` name.

    Linux has already checked that, and knows better: overlayfs calls with its mounter's privileges, which /proc does
    not show.
    """
    return name.startswith(_TRUSTED) and sys.platform != "linux" and not has_capability(caller, Capability.SYS_ADMIN)


def _check(name: bytes) -> None:
    if not name.startswith((b"user.", _TRUSTED)):
        raise NotSupported("only user.* and trusted.* attributes are supported")
