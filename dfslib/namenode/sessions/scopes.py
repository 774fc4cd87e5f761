"""Keeps the leases of path-scoped mounts inside their scopes.

A lease gives no rights: each request and each flush is checked in its own transaction (access/inodes.py). So a scope
can change at any time, and a mount stops relying on its leases within a second of losing its connection.

What remains is to lose nothing that programs saw succeed, and to reveal no name. Before a directory leaves a scope, its
mounts flush what they have changed there and report their open files. Afterwards they are disconnected, because they
are no longer notified about the names there.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from dfslib.errors import NotADirectory, NotFound
from dfslib.model import ROOT, FileType, InodeId
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.operations.learned import Name
from dfslib.namenode.operations.recalls import Leased
from dfslib.namenode.operations.scope import WHOLE, Scope
from dfslib.namenode.sessions.lease_table import Holder
from dfslib.tree import keys, records
from dfslib.tree.lookup import is_below
from dfslib.tree.transactions.engine import ReadTxn, Txn


def visible_among(txn: ReadTxn, holder: Holder, items: Sequence[Leased]) -> list[Leased]:
    """Return the items without the names outside the holder's scope. It has no read lease on those."""
    bounds = Bounds(txn, holder.scope)
    return [one for one in items if not isinstance(one, tuple) or _has_name(bounds, one)]


def _has_name(bounds: Bounds, name: Name) -> bool:
    try:
        return bounds.has_name(*name)
    except (NotFound, NotADirectory):  # its directory or an ancestor does not exist
        return False


def departures(txn: Txn, names: Iterable[Name], holders: Iterable[Holder]) -> dict[Holder, list[InodeId]]:
    """Return the directories that a transaction takes out of each holder's scope. `names` are the entries it wrote.

    A holder from before this process may have any scope, until it connects.
    """
    vacated = {name: ino for name in names if (ino := _vacated(txn, name)) is not None}
    if not vacated:
        return {}
    by_scope: dict[Scope, list[InodeId]] = {WHOLE: list(vacated.values())}
    found: dict[Holder, list[InodeId]] = {}
    for holder in holders:
        if holder.scope not in by_scope:
            before, after = Bounds(txn.initial, holder.scope), Bounds(txn, holder.scope)
            by_scope[holder.scope] = [
                ino for name, ino in vacated.items() if _has_name(before, name) and not _has_name(after, (ino, b"."))
            ]
        if departed := by_scope[holder.scope]:
            found[holder] = departed
    return found


def _vacated(txn: Txn, name: Name) -> InodeId | None:
    """Return the directory that the transaction has moved or detached from this name, if any."""
    key = keys.dentry(*name)
    if (before := txn.before(key)) is None:
        return None
    dentry = records.decode_dentry(before)
    is_vacated = dentry.type is FileType.DIRECTORY and txn.get(key) != before
    return dentry.ino if is_vacated and records.find_attr(txn, dentry.ino) is not None else None


def below(txn: ReadTxn, tops: Collection[InodeId], directories: Iterable[InodeId]) -> list[InodeId]:
    """Return those of the directories that are among `tops` or lie below them."""
    known = {ROOT: False} | dict.fromkeys(tops, True)
    return [one for one in directories if is_below(txn, one, known)]
