"""The conditions of a request (RFC 9110, 13), in the transaction that does what it asks for."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from dfslib.errors import AccessDenied, DfsError
from dfslib.model import Attr, FileType, format_etag
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.access.views import ReadView
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace.lookup import find
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.targets import AskedPath
from dfslib.wire.conditions import Conditions, Selected


def selected(attr: Attr) -> Selected:
    """What the conditions of a request are about."""
    return Selected(format_etag(attr) if attr.type is FileType.FILE else "", attr.mtime_ns)


def holding(
    target: AskedPath, conditions: Conditions, who: Principal
) -> Callable[[ReadTxn], AbstractContextManager[None]]:
    """For Context.holding. They hold for what `who` may see.

    The operation goes first: what cannot be done at all is answered as without conditions (13.2.1). Then
    ConditionFailed is raised unless they held before it."""

    @contextmanager
    def enter(txn: ReadTxn) -> Iterator[None]:
        seen = Bounds(txn, who.path) if who.path else txn
        before = _selected_at(seen if who.user is None else ReadView(seen, who.user, by_number=False), target)
        yield
        conditions.require(before)

    return enter


def _selected_at(txn: ReadTxn, target: AskedPath) -> Selected | None:
    """What a GET of the target would find, through symbolic links; None where that is nothing."""
    try:
        return selected(find(txn, target.path))
    except AccessDenied:  # he is not to learn what is there
        raise
    except DfsError:
        return None
