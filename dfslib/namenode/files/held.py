"""Before a request over HTTP is answered, mounts give back the directories that it depends on, and keep all others."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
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
    """`free_paths` for the paths of a request to /fs, /browse, /tree or /ranges."""
    if delegations and request.path.startswith((routes.FS, routes.BROWSE, routes.TREE, routes.RANGES)):
        is_deep = request.method not in ("GET", "HEAD") or "archive" in request.query
        is_deep = is_deep or request.path.startswith(routes.TREE)
        await free_paths(engine, delegations, _paths(request), is_deep=is_deep)


async def free_paths(
    engine: MetadataEngine, delegations: Delegations, paths: Iterable[TreePath], *, is_deep: bool = False
) -> None:
    """Return when the metadata has all that mounts have done on these paths. `is_deep`: and anywhere below them.

    Raises Unavailable, with the mount's name, if that takes longer than HTTP_WAIT_S."""
    if not delegations:
        return
    paths, until_s = list(paths), delegations.http_deadline_s()
    paths += [_collapsed(path) for path in paths if b".." in path.names]
    while held := engine.read(partial(_held, delegations, paths, is_deep)):  # a flush may lead a path elsewhere
        await delegations.free(held, until_s=until_s)


def _paths(request: web.Request) -> list[TreePath]:
    try:
        target, query = split_url(request)
        parameters = parse_query(query)
        to = parameters.get("to") or parameters.get("source", b"")
        return [target.path, parse_target(encode_path(to)).path] if to.startswith(b"/") else [target.path]
    except DfsError:  # its handler reports that
        return []


def _collapsed(path: TreePath) -> TreePath:
    """Where `..` leads out of a directory that the request is still to create."""
    names: list[bytes] = []
    for name in path.names:
        if name == b"..":
            del names[-1:]
        else:
            names.append(name)
    return TreePath(names)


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
    directories = delegations.directories()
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
