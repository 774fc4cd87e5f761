"""Who may do what with a volume. It follows from the client's rights on two directories.

| the token covers | it may |
|---|---|
| the definitions directory | see, define, change and remove all volumes in it |
| the volume's directory | see, change, remove, mount, take over, snapshot and roll back that volume |

Defining takes more than a directory of one's own: a tenant could otherwise take the name that another's service is
about to use, and receive its data.
"""

from __future__ import annotations

from dfslib.errors import AccessDenied, NotFound
from dfslib.namenode.operations.principal import Principal
from dfslib.security.modes import LIST, SEARCH, WRITE, may
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.volumes import Volume, find_volume, names_in, walk
from dfslib.wire.volumes import VolumeId


def is_in_scope(who: Principal, path: str) -> bool:
    """Return whether a path, in which no symbolic link is followed, is in the client's scope."""
    return not who.gateway and who.scope.contains(names_in(path))


def covers(txn: ReadTxn, who: Principal, path: str, wanted: int = LIST) -> bool:
    """Return whether a directory is in the client's scope, and its user has the `wanted` permissions on it.

    If the directory is missing, the user must be able to create it.
    """
    if not is_in_scope(who, path):
        return False
    if not who.is_bound:
        return True
    names = names_in(path)
    for depth, directory in enumerate(walk(txn, path)):
        attr = records.get_directory(txn, directory)
        if depth == len(names):
            return may(who.user, attr, wanted)
        if not may(who.user, attr, SEARCH):
            return False
    return who.scope.contains(names[:depth]) and may(who.user, attr, WRITE)


def covers_definitions(txn: ReadTxn, who: Principal, definitions: str) -> bool:
    return covers(txn, who, definitions, WRITE)


def may_see(txn: ReadTxn, who: Principal, volume: Volume) -> bool:
    return covers(txn, who, volume.subdir) or covers_definitions(txn, who, volume.id.definitions)


def may_name(txn: ReadTxn, who: Principal, name: VolumeId) -> bool:
    """Return whether an error may tell the client of a volume that it has not asked about."""
    volume = find_volume(txn, name)
    return volume is not None and may_see(txn, who, volume)


def require_definitions(txn: ReadTxn, who: Principal, volume: VolumeId) -> None:
    """Raise AccessDenied unless the client may define volumes. The error does not reveal whether this one exists."""
    if not covers_definitions(txn, who, volume.definitions):
        raise AccessDenied(
            f"this token has no volume {volume.name}: defining one, or reaching those of other tokens, needs a token "
            f"that may write {volume.definitions}"
        )


def visible(txn: ReadTxn, who: Principal, name: VolumeId, *, or_removed: bool = False) -> Volume:
    """Return a volume that the client may see. Raises NotFound, or AccessDenied if it may not know of it."""
    volume = find_volume(txn, name)
    if volume is None or not may_see(txn, who, volume):
        require_definitions(txn, who, name)
    if volume is None or (volume.removed_ns and not or_removed):
        raise NotFound(f"there is no volume {name.name}")
    return volume


def changeable(txn: ReadTxn, who: Principal, name: VolumeId, *, or_removed: bool = False) -> Volume:
    """Like `visible`, for a change of the definition."""
    volume = visible(txn, who, name, or_removed=or_removed)
    if not covers_definitions(txn, who, name.definitions):
        require_directory(txn, who, volume, WRITE)
    return volume


def require_directory(txn: ReadTxn, who: Principal, volume: Volume, wanted: int = LIST) -> None:
    """Raise AccessDenied unless the client has the `wanted` permissions on a volume's directory."""
    if not covers(txn, who, volume.subdir, wanted):
        verb = "write" if wanted & WRITE else "use"
        raise AccessDenied(f"this token may not {verb} {volume.subdir}, the directory of the volume {volume.id.name}")
