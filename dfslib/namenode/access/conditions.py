"""Evaluates a request's preconditions (RFC 9110, section 13) in the transaction that carries it out."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from dfslib.errors import AccessDenied, DfsError
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.access.views import ReadView
from dfslib.namenode.operations.principal import Principal
from dfslib.tree.lookup import find
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire.conditions import Conditions, Selected, validators


def holding(
    target: RequestPath, conditions: Conditions, who: Principal
) -> Callable[[ReadTxn], AbstractContextManager[None]]:
    """Return a context manager factory that enforces HTTP preconditions around an operation (`Context.holding`). The
    check sees only the files that `who` may see.

    The operation runs first, so that its own errors take precedence (section 13.2.1). Then ConditionFailed is raised
    unless the conditions held before the operation.
    """

    @contextmanager
    def enter(txn: ReadTxn) -> Iterator[None]:
        seen = Bounds(txn, who.path) if who.path else txn
        before = _selected_at(seen if who.user is None else ReadView(seen, who.user, by_number=False), target)
        yield
        conditions.require(before)

    return enter


def _selected_at(txn: ReadTxn, target: RequestPath) -> Selected | None:
    """Return the validators of the target, following symbolic links, or None if it does not exist."""
    try:
        return validators(find(txn, target.path))
    except AccessDenied:  # the client must not learn what is there
        raise
    except DfsError:
        return None
