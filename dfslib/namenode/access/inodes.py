"""Confines a mount with a scoped token, which addresses inodes by number, to its directory.

An inode out of scope is reported as missing. The mount then looks its name up again, as if it had been removed.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import suppress
from typing import Final

from dfslib.errors import AccessDenied, NoAttribute, NotADirectory, NotFound, Stale
from dfslib.model import ROOT, InodeId, User, is_in_snapshot
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.access.permissions import can_search, reaches
from dfslib.namenode.operations.learned import Learned, Name, needs_lookup
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.queries import (
    GetAttr,
    ListXattrs,
    OpenFile,
    ReadDeferred,
    ReadDirectory,
    ReadFiles,
    ReadLayout,
)
from dfslib.security.modes import READ, may
from dfslib.tree import records
from dfslib.tree.lookup import is_below
from dfslib.tree.operations.attributes import NoteAccess
from dfslib.tree.operations.contents import CopyRange
from dfslib.tree.operations.mount_requests import Follow
from dfslib.tree.operations.names import Create
from dfslib.tree.operations.operation import Operation, Query
from dfslib.tree.operations.places import ByNumber, Named
from dfslib.tree.transactions.engine import ReadTxn

_OF_ONE: Final = (OpenFile, ReadDirectory, ReadLayout)


def require_learned(txn: ReadTxn, what: Operation | Query[object], who: Principal, learned: Learned) -> None:
    """Check a mount's operation or query against the scope and user of its token.

    Raises NotFound for an inode that the session has not reached through permitted names, and AccessDenied for a name
    outside the scope.
    """
    bounds = Bounds(txn, who.scope)
    if isinstance(what, Follow) and who.user is None:
        _require_batch(txn, bounds, what, learned)
        return
    names = _names(what)
    for place in names:
        if not learned.is_open(place.parent) and not reaches(txn, who.user, place.parent):
            raise NotFound
        if isinstance(what, GetAttr):
            found = place.entry(bounds).attr  # in an ancestor, only the directories that lead to the scope are visible
            if found is not None and not found.is_dir and bounds.is_above(place.parent):
                raise NotFound
        elif not bounds.has(place.parent):
            raise AccessDenied("this path is outside the token's directory")
    numbers = list(_numbers(what))
    if not names and not numbers and not isinstance(what, NoteAccess | ReadFiles):
        raise AccessDenied("a token that is limited to a directory cannot run this operation")
    for ino in numbers:
        _require(txn, bounds, who, what, ino, learned)


def _require_batch(txn: ReadTxn, bounds: Bounds, batch: Follow, learned: Learned) -> None:
    """Check a write-back batch against the state before it. None of its steps can move anything across the scope.

    Raises Stale for an inode outside the scope, so that an evicted mount stores the change in lost+found.
    """
    checked: set[InodeId] = set()
    for step in batch.steps:
        operation = step.operation
        for directory in {place.parent for place in _names(operation)} - checked:
            if not bounds.has(directory):
                raise Stale("this directory is outside the token's directory")
            checked.add(directory)
        for ino in {*_numbers(operation), step.file} - checked:
            if not may_flush(txn, bounds, ino, learned.is_open, batch.is_reserved):
                raise Stale("this file is outside the token's directory")
        if isinstance(operation, Create):  # it fails, and the batch with it, if the number is in use
            checked.add(operation.new.ino)


def may_flush(
    txn: ReadTxn, bounds: Bounds, ino: InodeId, is_open: Callable[[InodeId], bool],
    is_reserved: Callable[[InodeId], bool],
) -> bool:  # fmt: skip
    """Return whether a scoped mount's batch may name the inode: it is missing, in scope, open, or an own orphan."""
    attr = records.find_attr(txn, ino)
    if attr is None:
        return True
    if attr.is_dir:
        return bounds.has(ino)
    return is_open(ino) or (bounds.has_file(ino) if attr.nlink else is_reserved(ino))


def filter_visible(txn: ReadTxn, who: Principal, names: Sequence[Name], asked: Container[Name]) -> list[Name]:
    """Return those changed directory entries of which the client `who` may be notified.

    In a directory that it may search but not list, these are only the names that it has looked up (`asked`).
    """
    bounds = Bounds(txn, who.scope)
    visible: list[Name] = []
    for parent, name in names:
        with suppress(NotFound, NotADirectory):  # the directory is gone, which is notified under its own name
            if not bounds.has_name(parent, name) or not can_search(txn, who.user, parent):
                continue
            if (parent, name) in asked or may(who.user, records.get_directory(txn, parent), READ):
                visible.append((parent, name))
    return visible


def _names(what: Operation | Query[object]) -> list[Named]:
    """Return the directory entries that an operation or query addresses."""
    return [value for field in what.__struct_fields__ if isinstance(value := getattr(what, field), Named)]


def _numbers(what: Operation | Query[object]) -> Iterator[InodeId]:
    """Yield the inodes that an operation or query addresses by number."""
    if isinstance(what, _OF_ONE):
        yield what.ino
    elif isinstance(what, ReadDeferred):
        if what.part_of is not None:
            yield what.part_of
    elif isinstance(what, ReadFiles):
        yield from what.files
    elif isinstance(what, CopyRange):
        yield what.source.ino
        yield what.target
    elif isinstance(what, NoteAccess):
        yield from (ino for ino, _ in what.times)
    else:
        for field in what.__struct_fields__:
            if isinstance(value := getattr(what, field), ByNumber):
                yield value.ino


def _is_withdrawn(txn: ReadTxn, bounds: Bounds, user: User | None, ino: InodeId) -> bool:
    """Return whether a user may no longer use an inode merely because it is open. Unlike a token, a user can lose a
    directory. A file without a name is in none, and stays usable.
    """
    if is_in_snapshot(ino):
        return True
    attr = records.find_attr(txn, ino)
    if attr is None or not attr.nlink:
        return False
    if not (bounds.has(ino) if attr.is_dir else bounds.has_file(ino)):
        return True
    if user is None or not user.closed:
        return False
    parents = [attr.parent] if attr.is_dir else [parent for parent, _ in records.scan_names(txn, ino)]
    known = {ROOT: False} | dict.fromkeys(user.closed, True)
    return all(is_below(txn, parent, known) for parent in parents)


def _require(
    txn: ReadTxn, bounds: Bounds, who: Principal, what: Operation | Query[object], ino: InodeId, learned: Learned
) -> None:
    if learned.is_open(ino) and not (who.account and _is_withdrawn(txn, bounds, who.user, ino)):
        return
    attr, user = records.get_attr(txn, ino), who.user
    if not attr.is_dir:
        if needs_lookup(who, ino):
            is_inside = learned.leads_to(txn, ino, lambda parent: bounds.has(parent) and can_search(txn, user, parent))
        else:
            is_inside = bounds.has_file(ino)
        if not is_inside:
            raise NotFound
    elif not bounds.has(ino):
        if not bounds.is_above(ino):
            raise NotFound
        if isinstance(what, ListXattrs):
            raise NoAttribute
        if not isinstance(what, GetAttr | ReadDirectory):
            raise AccessDenied("this path is outside the token's directory")
    elif not reaches(txn, user, ino):
        raise NotFound
