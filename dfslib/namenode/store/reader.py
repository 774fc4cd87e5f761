"""A reading transaction of LMDB that gives its place back when it ends.

LMDB has places for 126 readers. Its binding keeps the place of one that has ended until the object is freed, and each
exception that has passed through a read keeps the object, in its traceback, until the collector of cycles comes by. So
the only strong reference is here, and who reads gets a weak one.
"""

from __future__ import annotations

import weakref
from typing import Any, Final


class Reader:
    """At the last commit of an environment. Raises lmdb.Error."""

    __slots__ = ("_txn", "txn")

    def __init__(self, env: Any) -> None:
        self._txn = env.begin()
        self.txn: Final[Any] = weakref.proxy(self._txn)
        """LMDB's transaction. Nobody may keep a method of it: that is a strong reference."""

    def close(self) -> None:
        """Does nothing the second time."""
        txn, self._txn = self._txn, None
        if txn is not None:
            txn.abort()

    def __enter__(self) -> Any:
        return self.txn

    def __exit__(self, *_: object) -> None:
        self.close()
