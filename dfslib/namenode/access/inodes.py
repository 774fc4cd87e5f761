"""Confines a mount with a scoped token, which addresses inodes by number, to its directory.

An inode out of scope is reported as missing. The mount then looks its name up again, as if it had been removed.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from typing import Final

from dfslib.errors import AccessDenied, NoAttribute, NotADirectory, NotFound
from dfslib.model import InodeId, User
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.access.permissions import can_search, reaches
from dfslib.namenode.operations.learned import Learned, Name
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.queries import (
    GetAttr,
    ListXattrs,
    OpenFile,
    ReadDeferred,
    ReadDirectory,
    ReadLayout,
)
from dfslib.security.modes import READ, may
from dfslib.tree import records
from dfslib.tree.operations.attributes import NoteAccess
from dfslib.tree.operations.contents import CopyRange
from dfslib.tree.operations.operation import Operation, Query
from dfslib.tree.operations.places import ByNumber, Named
from dfslib.tree.transactions.engine import ReadTxn

_OF_ONE: Final = (OpenFile, ReadDirectory, ReadLayout)


def require_learned(txn: ReadTxn, what: Operation | Query[object], who: Principal, learned: Learned) -> None:
    """Check a mount's operation or query against the scope and user of its token.

    Raises NotFound for an inode that the session has not reached through permitted names, and AccessDenied for a name
    outside the scope.
    """
    bounds = Bounds(txn, who.path)
    names = [value for field in what.__struct_fields__ if isinstance(value := getattr(what, field), Named)]
    for place in names:
        if not learned.is_open(place.parent) and not reaches(txn, who.user, place.parent):
            raise NotFound
        if isinstance(what, GetAttr):
            place.entry(bounds)  # in an ancestor, only the name that leads to the scope is visible
        elif not bounds.has(place.parent):
            raise AccessDenied("this path is outside the token's directory")
    numbers = list(_numbers(what))
    if not names and not numbers and not isinstance(what, NoteAccess):
        raise AccessDenied("a token that is limited to a directory cannot run this operation")
    for ino in numbers:
        _require(txn, bounds, who.user, what, ino, learned)


def filter_visible(txn: ReadTxn, who: Principal, names: Sequence[Name], asked: Container[Name]) -> list[Name]:
    """Return those changed directory entries of which the client `who` may be notified.

    In a directory that it may search but not list, these are only the names that it has looked up (`asked`).
    """
    bounds = Bounds(txn, who.path)
    visible: list[Name] = []
    for parent, name in names:
        with suppress(NotFound, NotADirectory):  # the directory is gone, which is notified under its own name
            if not bounds.has_name(parent, name) or not can_search(txn, who.user, parent):
                continue
            if (parent, name) in asked or may(who.user, records.get_directory(txn, parent), READ):
                visible.append((parent, name))
    return visible


def _numbers(what: Operation | Query[object]) -> Iterator[InodeId]:
    """Yield the inodes that an operation or query addresses by number."""
    if isinstance(what, _OF_ONE):
        yield what.ino
    elif isinstance(what, ReadDeferred):
        if what.part_of is not None:
            yield what.part_of
    elif isinstance(what, CopyRange):
        yield what.source.ino
        yield what.target
    elif isinstance(what, NoteAccess):
        yield from (ino for ino, _ in what.times)
    else:
        for field in what.__struct_fields__:
            if isinstance(value := getattr(what, field), ByNumber):
                yield value.ino


def _require(
    txn: ReadTxn, bounds: Bounds, user: User | None, what: Operation | Query[object], ino: InodeId, learned: Learned
) -> None:
    if learned.is_open(ino):
        return
    attr = records.get_attr(txn, ino)
    if not attr.is_dir:
        if not learned.leads_to(txn, ino, lambda parent: bounds.has(parent) and can_search(txn, user, parent)):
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
