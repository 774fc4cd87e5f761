"""Before a request over HTTP is answered, mounts give back the directories that it depends on, and keep all others."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from aiohttp import web

from dfslib.errors import DfsError
from dfslib.model import ROOT, InodeId
from dfslib.namenode.files.parsing import split_url
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.lookup import TreePath, resolve
from dfslib.namenode.operations.targets import parse_target
from dfslib.namenode.sessions.delegations import Delegations
from dfslib.wire import routes
from dfslib.wire.paths import encode_path, parse_query

_OF_FILES: Final = (routes.FS, routes.BROWSE, routes.BATCH, routes.CLUSTER_ENTRIES, routes.CLUSTER_COPIES)
"""Where files, and names of files, are looked at or changed."""
_ROUNDS: Final = 4
"""What a mount tells may lead a path elsewhere. Where that goes on, all directories are given back."""
_LOOKED_AT_MAX: Final = 2000
"""Where each of so many directories lies is found out within some 20 ms."""


class _Noting:
    """A ReadTxn that notes the inodes that are read."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        self.number = txn.number
        self.inodes: set[InodeId] = set()

    def get(self, key: bytes) -> bytes | None:
        if key[:1] == keys.INODES:
            self.inodes.add(keys.inode_of(key))
        return self._txn.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._txn.scan(start, end)


async def free_for(engine: MetadataEngine, delegations: Delegations, request: web.Request) -> None:
    """Return when the metadata has all that mounts have done to what the request is about."""
    if not request.path.startswith(_OF_FILES):
        return
    await delegations.free(())  # mounts from before a restart may have done anything
    if not delegations:
        return
    if paths := _paths(request):
        is_deep = request.method not in ("GET", "HEAD") or "archive" in request.query
        for _ in range(_ROUNDS):
            if not (held := engine.read(partial(_held, delegations, paths, is_deep))):
                return
            await delegations.free(held)
    await delegations.free()


def _paths(request: web.Request) -> list[TreePath]:
    """Empty where the request may be about anything."""
    if not request.path.startswith((routes.FS, routes.BROWSE)):
        return []
    try:
        target, query = split_url(request)
        to = parse_query(query).get("to", b"")
        paths = [target.path, parse_target(encode_path(to)).path] if to.startswith(b"/") else [target.path]
    except DfsError:  # its handler tells of that
        return []
    return [] if any(b".." in path.names for path in paths) else paths  # it may lead out of what is still to be made


def _held(delegations: Delegations, paths: Sequence[TreePath], is_deep: bool, txn: ReadTxn) -> list[InodeId]:
    """The directories of mounts that lie on the paths, or in a directory at their end; `is_deep`: anywhere below it."""
    way = _Noting(txn)
    for path in paths:
        with suppress(DfsError):  # it fails by what is on the way
            if (end := resolve(way, path).attr) is not None and end.is_dir and end.nlink > 2:  # it has directories
                way.inodes.update(_below(txn, end.ino, delegations, is_deep))
    return delegations.held_by_others(None, way.inodes)


def _below(txn: ReadTxn, top: InodeId, delegations: Delegations, is_deep: bool) -> Sequence[InodeId]:
    """As in `_held`; where finding out would take long, more."""
    if not is_deep and len(entries := list(islice(records.scan_dentries(txn, top), _LOOKED_AT_MAX))) < _LOOKED_AT_MAX:
        return [dentry.ino for _, dentry in entries]
    directories = delegations.of_others(None)
    if len(directories) > _LOOKED_AT_MAX:
        return directories
    known = {ROOT: False} | {top: True}
    return [one for one in directories if _is_below(txn, one, known)]


def _is_below(txn: ReadTxn, directory: InodeId, known: dict[InodeId, bool]) -> bool:
    """What `known` says of the nearest directory above; it learns that of all on the way, which may be long."""
    way = []
    while directory not in known:
        way.append(directory)
        if (attr := records.find_attr(txn, directory)) is None:  # it is being made, in another one that is held
            known[directory] = False
        else:
            directory = attr.parent
    known.update(dict.fromkeys(way, known[directory]))
    return known[directory]
