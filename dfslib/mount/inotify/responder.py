"""Answers the helper's FUSE requests, so that its calls succeed and raise events but change nothing.

Only reading requests of the helper can reach the file system, and only while it holds no exclusive lock. All others are
answered here at once. Anything that the current `Script` does not expect is refused.

The helper's names lead to placeholders: inodes that exist only in the kernel. They and their dentries are valid for no
time, so the kernel looks the name up again for any other process, which gets the real answer (fuse_dentry_revalidate).
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Final

from dfslib.model import FLUSH_XATTR, Attr, FileType, InodeId
from dfslib.mount.fuse import file_flags
from dfslib.mount.fuse import protocol as fuse
from dfslib.mount.fuse.protocol import Op
from dfslib.mount.fuse.requests import KernelAnswer, KernelRequest, split_names
from dfslib.mount.vfs import VFS
from dfslib.vfs.cache.dentries import Name
from dfslib.vfs.cache.file import open_mode
from dfslib.wire.open_modes import OpenMode

FIRST_PLACEHOLDER: Final = 1 << 63
"""Above the numbers of all real inodes."""
_HANDLE: Final = FIRST_PLACEHOLDER
"""The handle of the helper's open files. RELEASE names no process, so it is recognized by this."""

_DONE: Final = KernelAnswer()
_REFUSED: Final = KernelAnswer(error=errno.ENOMEM)
"""The only error of a LOOKUP after which every kernel keeps the dentry that it was revalidating."""
_OPENED: Final = fuse.OPEN_OUT.pack(_HANDLE, fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_DIRECT_IO, 0)
"""These flags leave the page cache and the inode's I/O mode as they are."""
_NAMES_AT: Final = {
    Op.CREATE: 16, Op.MKNOD: 16, Op.MKDIR: 8, Op.LINK: 8, Op.SYMLINK: 0, Op.UNLINK: 0, Op.RMDIR: 0, Op.RENAME: 8,
    Op.RENAME2: 16,
}  # fmt: skip
"""The requests that change names, with the offset of the first one."""
_CHANGES: Final = frozenset({*_NAMES_AT, Op.SETATTR, Op.SETXATTR, Op.REMOVEXATTR, Op.TMPFILE})


@dataclass
class Script:
    """What one call of the helper may see and do.

    - `shown`: what its lookups find. None means that the name is missing.
    - `is_free`: whether the kernel holds no real dentry of this name. It would drop that dentry.
    - `made`: the placeholder that it creates.
    - `real`: returns the current attributes of the real inode that it may touch and open, if that is safe now.
    - `may_look`: it holds no exclusive lock, so it may look up real names and wait for their attributes.
    """

    shown: dict[Name, Attr | None] = field(default_factory=dict)
    is_free: Callable[[Name], bool] = lambda _: False
    made: Attr | None = None
    real: Callable[[], Attr | None] = lambda: None
    may_look: bool = False
    looked_up: set[Name] = field(default_factory=set)


class Responder:
    """Implements `linux_binding.Interceptor`. `shown` maps attributes to those that the kernel gets."""

    def __init__(self, vfs: VFS, root: InodeId, shown: Callable[[Attr], Attr], chance: Random) -> None:
        self._vfs = vfs
        self._root = root
        self._shown = shown
        self._numbers = itertools.count(FIRST_PLACEHOLDER)
        self.pid: int | None = None
        """The helper, from its start until it is reaped. Before that, no other process can have its id."""
        self.script = Script()
        self.hidden: Final = self.placeholder(FileType.DIRECTORY)
        """The other side of moves that have only one, and the place for inodes without a name."""
        self.hidden_name: Final = b".dfs-events-" + chance.randbytes(16).hex().encode()
        self.is_read_only: Callable[[], bool] | None = None
        """Set once the superblock is writable for the helper's sake. Other processes' changes are then refused here."""
        self.on_local_change: Callable[[Name], None] = lambda _: None
        self.on_flush: Callable[[], None] = lambda: None
        self.uncached: Final[set[Name]] = set()
        """Names without a dentry. Each is removed when a request arrives that may give it a real one."""
        self._writing: dict[InodeId, asyncio.Future[None]] = {}

    @contextmanager
    def delaying_execution(self, ino: InodeId) -> Iterator[None]:
        """Make execve(2) of a file wait for the block. It would fail while the helper has the file open for writing."""
        self._writing[ino] = asyncio.get_running_loop().create_future()
        try:
            yield
        finally:
            self._writing.pop(ino).set_result(None)

    def placeholder(self, kind: FileType) -> Attr:
        """Return a new placeholder. Events only say whether an inode is a directory."""
        kind = kind if kind is FileType.DIRECTORY else FileType.FILE
        return Attr(InodeId(next(self._numbers)), kind, 0o700, os.geteuid(), os.getegid())

    def __call__(self, request: KernelRequest) -> KernelAnswer | asyncio.Future[None] | None:
        op = request.op
        if op == Op.RELEASE:
            return _DONE if fuse.RELEASE_IN.unpack_from(request.data)[0] == _HANDLE else None
        if request.caller.pid == self.pid:
            return self._answer_helper(request)
        if request.node >= FIRST_PLACEHOLDER:  # as for a fanotify listener, which opens the file of each event
            return KernelAnswer(error=errno.ESTALE)
        if self.is_read_only is not None and _is_change(request) and self.is_read_only():
            return KernelAnswer(error=errno.EROFS)
        if op in _NAMES_AT:
            for name in self._names_in(request):
                self.uncached.discard(name)
                self.on_local_change(name)
        elif op == Op.LOOKUP and self.uncached:
            self.uncached.discard((request.node, split_names(request.data, 1)[0]))
        elif op == Op.READDIRPLUS and self.uncached:
            self.uncached.difference_update([name for name in self.uncached if name[0] == request.node])
        elif op == Op.OPEN and request.node in self._writing:
            mode = open_mode(fuse.TWO.unpack_from(request.data)[0])
            return self._writing[request.node] if mode is OpenMode.EXECUTE else None
        elif op == Op.GETXATTR and bytes(request.data[fuse.TWO.size : -1]) == FLUSH_XATTR:
            self.on_flush()
        return None

    def _names_in(self, request: KernelRequest) -> list[Name]:
        names = request.data[_NAMES_AT[request.op] :]
        if request.op not in (Op.RENAME, Op.RENAME2):
            return [(request.node, split_names(names, 1)[0])]
        (target,), (old, new) = fuse.NODE.unpack_from(request.data), split_names(names, 2)
        return [(request.node, old), (self._root if target == fuse.ROOT_ID else target, new)]

    def _answer_helper(self, request: KernelRequest) -> KernelAnswer | None:
        op = request.op
        if op == Op.LOOKUP:
            return self._look_up((request.node, split_names(request.data, 1)[0]))
        if op in _NAMES_AT:
            return self._change_names(request)
        if op == Op.GETATTR:
            return self._get_attributes(request.node)
        if op == Op.GETXATTR:
            return self._get_xattr(request)
        if op == Op.FLUSH:
            return _DONE
        if op in (Op.SETATTR, Op.OPEN) and (attr := self._placeholder(request.node) or self._real(request.node)):
            return KernelAnswer([_OPENED if op == Op.OPEN else fuse.pack_attr_out(attr, 0)])
        return _REFUSED

    def _look_up(self, name: Name) -> KernelAnswer | None:
        script = self.script
        if name == (self._root, self.hidden_name):
            return KernelAnswer([fuse.pack_entry(self.hidden, 0)])
        if name not in script.shown:
            self.uncached.discard(name)
            return None if script.may_look and name[0] < FIRST_PLACEHOLDER else _REFUSED
        if not script.is_free(name):
            return _REFUSED
        script.looked_up.add(name)
        if (attr := script.shown[name]) is None:
            return KernelAnswer(error=errno.ENOENT)
        if attr.ino >= FIRST_PLACEHOLDER:
            return KernelAnswer([fuse.pack_entry(attr, 0)])
        return KernelAnswer([fuse.pack_entry(attr, 0, self._shown(attr))], [attr.ino])

    def _change_names(self, request: KernelRequest) -> KernelAnswer:
        """Let a change succeed only if its lookups were answered here, under the same lock.

        Otherwise the kernel has used a real dentry from its cache, and would mark that inode as deleted.
        """
        script = self.script
        if not script.looked_up.issuperset(self._names_in(request)):
            return _REFUSED
        if request.op in (Op.UNLINK, Op.RMDIR, Op.RENAME):
            return _DONE
        if script.made is None or request.op not in (Op.CREATE, Op.MKNOD, Op.MKDIR):
            return _REFUSED
        entry = fuse.pack_entry(script.made, 0)
        return KernelAnswer([entry, _OPENED] if request.op == Op.CREATE else [entry])

    def _get_attributes(self, ino: InodeId) -> KernelAnswer | None:
        """Answer a permission check. Under a directory's lock, its last attributes will do, as they are not cached."""
        if ino >= FIRST_PLACEHOLDER:
            attr = self._placeholder(ino)
            return _REFUSED if attr is None else KernelAnswer([fuse.pack_attr_out(attr, 0)])
        if self._vfs.find_attr(ino) is not None:
            return None
        if (last := self._vfs.caches.kernel.attributes.get(ino)) is not None:
            return KernelAnswer([fuse.pack_attr_out(self._shown(last), 0)])
        return None if self.script.may_look else _REFUSED

    def _get_xattr(self, request: KernelRequest) -> KernelAnswer | None:
        """Answer a permission check without a guess, because the kernel caches ACLs. Root overrides EACCES."""
        if request.node >= FIRST_PLACEHOLDER:
            return KernelAnswer(error=errno.ENODATA)
        (name,) = split_names(request.data[fuse.TWO.size :], 1)
        if self._vfs.find_xattr(request.node, name) is not None or (self.script.may_look and os.geteuid() != 0):
            return None
        return KernelAnswer(error=errno.EACCES)

    def _placeholder(self, ino: InodeId) -> Attr | None:
        known = (self.hidden, self.script.made, *self.script.shown.values()) if ino >= FIRST_PLACEHOLDER else ()
        return next((attr for attr in known if attr is not None and attr.ino == ino), None)

    def _real(self, ino: InodeId) -> Attr | None:
        attr = self.script.real()
        return self._shown(attr) if attr is not None and attr.ino == ino else None


def _is_change(request: KernelRequest) -> bool:
    """Return whether the kernel would have refused the request on a read-only superblock."""
    if request.op == Op.OPEN:
        return bool(fuse.TWO.unpack_from(request.data)[0] & (os.O_ACCMODE | os.O_TRUNC))
    if request.op == Op.IOCTL:
        return fuse.IOCTL_IN.unpack_from(request.data)[2] in file_flags.SET
    return request.op in _CHANGES
