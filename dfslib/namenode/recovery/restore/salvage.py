"""Keeps commits that were made on a damaged store before the damage was found.

A flipped bit in an LMDB page can hide a directory entry. A commit that creates the same name then replaces a value it
has not seen, so the digests in all later segments are wrong. Dropping those would lose everything acknowledged since.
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
from dfslib.namenode.history.snapshots.check import check
from dfslib.namenode.history.snapshots.engine import change_tree
from dfslib.namenode.store.store_check import UNREADABLE_RECORD
from dfslib.runtime.logs import event
from dfslib.tree.fsck.check import missing_names
from dfslib.tree.fsck.lost_found import link_lost_inode
from dfslib.tree.transactions.engine import CHECKSUMS, DamagedMetadata, MetadataEngine, ReadTxn, Txn

log = logging.getLogger("dfs.checkpoint")

_NAMES_MAX: Final = 1000
"""More entries than a few pages can hide."""


class _Unsound(Exception):
    """The restored store cannot be repaired."""


async def salvage(engine: MetadataEngine, now_ns: int) -> bool:
    """Try to repair a restored store whose digest is wrong, and return whether it may be served.

    Inodes whose entries were overwritten get names in `/lost+found`; all invariants must hold after that. Reads the
    whole store twice. Raises the engine's errors.
    """
    if engine.read(lambda txn: txn.get(CHECKSUMS)) is None:  # without checksums, commits may have copied flipped bits
        return False
    try:
        inodes = await asyncio.to_thread(engine.read, _nameless)
        if not inodes:  # the digest is unexplained: a file may be wrong, and another copy correct
            return False
        await engine.transact(partial(change_tree, partial(_give_names, inodes, now_ns)))
        await asyncio.to_thread(engine.read, _require_invariants)
    except _Unsound as error:
        log.critical(event("changes that were made on a damaged store cannot be kept", reason=error))
        return False
    log.critical(event("changes that were made on a damaged store are kept", in_lost_found=len(inodes)))
    return True


@contextmanager
def _decoding() -> Iterator[None]:
    """Raise decoding errors in the block as `_Unsound`, so that the engine does not treat the new store as damaged."""
    try:
        yield
    except (DamagedMetadata, *UNREADABLE_RECORD) as error:
        raise _Unsound(f"a record cannot be read: {error}") from error


def _nameless(txn: ReadTxn) -> list[InodeId]:
    with _decoding():
        return list(islice(missing_names(txn), _NAMES_MAX))


def _give_names(inodes: list[InodeId], now_ns: int, txn: Txn) -> None:
    with _decoding():
        for ino in inodes:
            link_lost_inode(txn, ino, now_ns)


def _require_invariants(txn: ReadTxn) -> None:
    with _decoding():
        if (problem := next(check(txn), None)) is not None:
            raise _Unsound(problem.detail)
