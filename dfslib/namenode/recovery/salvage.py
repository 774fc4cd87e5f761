"""Keeps commits that were made on a damaged store, before anybody knew of the damage.

A bit of LMDB's own can hide an entry. A commit that makes this name replaces a value that it has not seen, so that all
later journals add up to another sum than they say. Without them a restore would lose all that was acknowledged since.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.metadata.engine import CHECKSUMS, DamagedMetadata, MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace.fsck.check import check, missing_names
from dfslib.namenode.namespace.fsck.lost_found import link_lost_inode
from dfslib.namenode.store.store_check import UNREADABLE_RECORD
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.checkpoint")

_NAMES_MAX: Final = 1000
"""More than a few pages hide."""


class _Unsound(Exception):
    """Says what is wrong with the store."""


async def salvage(engine: MetadataEngine, now_ns: int) -> bool:
    """Whether a filled store whose sum is wrong may be served: it keeps every invariant once the inodes whose entries
    were written over have names in `/lost+found`. Reads all of it twice. Raises what the engine does."""
    if engine.read(lambda txn: txn.get(CHECKSUMS)) is None:  # commits may have copied changed bits, too
        return False
    try:
        inodes = await asyncio.to_thread(engine.read, _nameless)
        if not inodes:  # nothing explains the sum: a file may be wrong, of which there is a right copy
            return False
        await engine.transact(partial(_give_names, inodes, now_ns))
        await asyncio.to_thread(engine.read, _require_invariants)
    except _Unsound as error:
        log.critical(event("changes that were made on a damaged store cannot be kept", reason=error))
        return False
    log.critical(event("changes that were made on a damaged store are kept", in_lost_found=len(inodes)))
    return True


@contextmanager
def _among_any_records() -> Iterator[None]:
    """The engine would take a record that cannot be read for damage of the new store."""
    try:
        yield
    except (DamagedMetadata, *UNREADABLE_RECORD) as error:
        raise _Unsound(f"a record cannot be read: {error}") from error


def _nameless(txn: ReadTxn) -> list[InodeId]:
    with _among_any_records():
        return list(islice(missing_names(txn), _NAMES_MAX))


def _give_names(inodes: list[InodeId], now_ns: int, txn: Txn) -> None:
    with _among_any_records():
        for ino in inodes:
            link_lost_inode(txn, ino, now_ns)


def _require_invariants(txn: ReadTxn) -> None:
    with _among_any_records():
        if (problem := next(check(txn), None)) is not None:
            raise _Unsound(problem.detail)
