"""A mount that is bound to a directory: what it names by numbers has to lie there, too.

What does not is not there for it, so that it looks the name up again, as where somebody has removed it.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from typing import Final

from dfslib.errors import AccessDenied, NoAttribute, NotADirectory, NotFound
from dfslib.model import InodeId, User
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.access.permissions import READ, can_search, may, reaches
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace import records
from dfslib.namenode.operations.attributes import NoteAccess
from dfslib.namenode.operations.contents import CopyRange
from dfslib.namenode.operations.learned import Learned, Name
from dfslib.namenode.operations.operation import Operation, Query
from dfslib.namenode.operations.places import ByNumber, Named
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.queries import (
    GetAttr,
    ListXattrs,
    OpenFile,
    ReadDeferred,
    ReadDirectory,
    ReadLayout,
)

_OF_ONE: Final = (OpenFile, ReadDirectory, ReadLayout)


def require_learned(txn: ReadTxn, what: Operation | Query[object], who: Principal, learned: Learned) -> None:
    """Raises NotFound where `what` is about an inode that the session has not come to by names that are for `who`,
    AccessDenied where it is about a name that is not."""
    bounds = Bounds(txn, who.path)
    names = [value for field in what.__struct_fields__ if isinstance(value := getattr(what, field), Named)]
    for place in names:
        if not learned.is_open(place.parent) and not reaches(txn, who.user, place.parent):
            raise NotFound
        if isinstance(what, GetAttr):
            place.entry(bounds)  # above the directory there is what leads on
        elif not bounds.has(place.parent):
            raise AccessDenied("this is outside of what the token is for")
    numbers = list(_numbers(what))
    if not names and not numbers and not isinstance(what, NoteAccess):
        raise AccessDenied("a token for a directory is not for this")
    for ino in numbers:
        _require(txn, bounds, who.user, what, ino, learned)


def may_hear_of(txn: ReadTxn, who: Principal, names: Sequence[Name], asked: Container[Name]) -> list[Name]:
    """Those of the names that others have changed of which he may be told: in a directory that he may search and not
    list, those for which he has `asked`."""
    bounds = Bounds(txn, who.path)
    heard: list[Name] = []
    for parent, name in names:
        with suppress(NotFound, NotADirectory):  # the directory is gone: he hears of its own name
            if not bounds.has_name(parent, name) or not can_search(txn, who.user, parent):
                continue
            if (parent, name) in asked or may(who.user, records.get_directory(txn, parent), READ):
                heard.append((parent, name))
    return heard


def _numbers(what: Operation | Query[object]) -> Iterator[InodeId]:
    """The inodes that it names so."""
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
            raise AccessDenied("this is outside of what the token is for")
    elif not reaches(txn, user, ino):
        raise NotFound
