"""Decides which events a watcher gets, and removes the paths that it may not know.

A user gets the events of the directories that the user may list when the events are sent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import ROOT, FileType
from dfslib.namenode.api.events.deriving import Event, Kind
from dfslib.namenode.api.events.event_store import EventCursor
from dfslib.namenode.operations.principal import Principal
from dfslib.security.modes import LIST, SEARCH, may
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire.paths import is_at_or_below


class Unknown(NamedTuple):
    """Stands for an event that cannot be described to this watcher, which gets a reset instead."""

    reason: str


_EXCHANGED: Final = Unknown("a name was exchanged with one outside the token's directory")
_CROSSES: Final = Unknown("a change involves a directory that the user may not list")
_GONE: Final = Unknown("a directory was moved or removed before the user's permissions on it were checked")


def shown_to(
    who: Principal, events: Sequence[tuple[EventCursor, Event]], txn: ReadTxn
) -> list[tuple[EventCursor, Event | Unknown]]:
    """Return the events as a client with a scope or a uid may see them. Consecutive resets are merged."""
    tops, is_listable = who.scope.paths, cache(partial(may_list, txn, who))
    shown: list[tuple[EventCursor, Event | Unknown]] = []
    for place, event in events:
        if (seen := _seen(event, tops, is_listable)) is None:
            continue
        if isinstance(seen, Unknown) and shown and shown[-1][1] == seen:
            shown.pop()
        shown.append((place, seen))
    return shown


def _seen(event: Event, tops: Sequence[bytes], listable: Callable[[bytes], bool | None]) -> Event | Unknown | None:
    if not (tops := [top for top in tops if concerns(event, top)]):
        return None
    paths = [path for path in (event.path, event.old_path) if path is not None]
    inside = [path for path in paths if any(is_at_or_below(path, top) for top in tops)]
    permitted = [path in tops or listable(path.rpartition(b"/")[0]) for path in inside]
    if None in permitted:
        return _GONE
    if not all(permitted):
        return _CROSSES if any(permitted) else None
    if inside == paths:
        return event
    return (seen_from(event, tops[0]) or _EXCHANGED) if len(tops) == 1 else _CROSSES


def may_list(txn: ReadTxn, who: Principal, path: bytes) -> bool | None:
    """Return whether the client may list the directory at `path` now, or None if it could see that there is none."""
    if who.user is None:
        return True
    directory = records.get_directory(txn, ROOT)
    for name in path.split(b"/")[1:]:
        if not may(who.user, directory, SEARCH):
            return False
        dentry = records.get_dentry(txn, directory.ino, name)
        if dentry is None or dentry.type is not FileType.DIRECTORY:
            return None
        directory = records.get_directory(txn, dentry.ino)
    return may(who.user, directory, LIST)


def concerns(event: Event, prefix: bytes) -> bool:
    """Return whether an event affects `prefix` or anything below it."""
    for path in (event.path, event.old_path):
        if path is None:
            continue
        if is_at_or_below(path, prefix):
            return True
        if event.has_below and prefix.startswith(path + b"/"):
            return True
    return False


def seen_from(event: Event, within: bytes) -> Event | None:
    """Return an event as a token scoped to `within` may see it, without any path outside that directory.

    Return None if the event cannot describe the new state without such a path.
    """
    is_new, is_old = (path is not None and is_at_or_below(path, within) for path in (event.path, event.old_path))
    if is_new and (is_old or event.old_path is None):
        return event
    kind = event.kind
    if kind is Kind.EXCHANGED:
        return None
    if is_new:  # `created` would imply an empty directory
        return replace(event, kind=kind if event.has_below else Kind.CREATED, old_path=None)
    if is_old:
        kind = Kind.DELETED
    elif kind is Kind.MOVED:  # a directory above
        leaves = event.old_path is not None and is_at_or_below(within, event.old_path)
        kind = Kind.DELETED if leaves else kind
    path = event.old_path if is_old else within
    return replace(event, kind=kind, path=path, old_path=None, size=None, version=None, mtime_ns=None)
