"""A read-only LMDB transaction that frees its reader slot as soon as it ends.

LMDB has 126 reader slots, and py-lmdb holds a slot until the transaction object is freed. An exception raised during a
read keeps that object alive through its traceback, until the cycle collector runs. So the only strong reference is kept
here, and callers get a weak one.
"""

from __future__ import annotations

import weakref
from typing import Any, Final


class Reader:
    """A snapshot of an environment's last transaction. Raises lmdb.Error."""

    __slots__ = ("_txn", "txn")

    def __init__(self, env: Any) -> None:
        self._txn = env.begin()
        self.txn: Final[Any] = weakref.proxy(self._txn)
        """LMDB's transaction. Do not keep one of its bound methods, which is a strong reference."""

    def close(self) -> None:
        """End the transaction. It may be called twice."""
        txn, self._txn = self._txn, None
        if txn is not None:
            txn.abort()

    def __enter__(self) -> Any:
        return self.txn

    def __exit__(self, *_: object) -> None:
        self.close()
