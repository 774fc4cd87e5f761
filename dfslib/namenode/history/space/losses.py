"""The record of history that was lost for lack of space, for the cluster's health and for restores."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from dfslib.model import InodeId
from dfslib.namenode.history.schedules.retention import DAY_NS
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn

_PROJECTS_MAX: Final = 100
"""Project 0 and those with the largest losses are kept, so that the record stays small."""


class Loss(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Lost history, of which the newest was made at `made_ns`. It is reported until that would be a day old.

    `unkept` counts the deletes and replacements of which no version was made. A recursive delete is one.
    """

    made_ns: int = 0
    files: int = 0
    size_bytes: int = 0
    snapshots: int = 0
    unkept: int = 0


_decode: Final = msgspec.msgpack.Decoder(dict[InodeId, Loss]).decode


def recent(txn: ReadTxn, now_ns: int) -> dict[InodeId, Loss]:
    """Return the losses by project. 0 is everything outside projects, and has all `snapshots` and `unkept`."""
    data = txn.get(keys.LOSSES)
    return {project: one for project, one in (_decode(data) if data else {}).items() if _is_recent(one, now_ns)}


def record(txn: Txn, losses: Iterable[tuple[InodeId, Loss]], now_ns: int) -> None:
    if not (new := [(project, one) for project, one in losses if _is_recent(one, now_ns)]):
        return
    found = recent(txn, now_ns)
    for project, one in new:
        old = found.get(project, Loss())
        found[project] = Loss(
            max(old.made_ns, one.made_ns),
            old.files + one.files,
            old.size_bytes + one.size_bytes,
            old.snapshots + one.snapshots,
            old.unkept + one.unkept,
        )
    largest = sorted(found.items(), key=lambda item: (bool(item[0]), -item[1].size_bytes))[:_PROJECTS_MAX]
    txn.put(keys.LOSSES, records.encode(dict(largest)))


def gap_ns(txn: ReadTxn) -> int:
    """Return the time of the newest version that is missing without a trace, or 0.

    An older version may not be what its path had last.
    """
    data = txn.get(keys.VERSION_GAP)
    return 0 if data is None else msgspec.msgpack.decode(data, type=int)


def record_gap(txn: Txn, time_ns: int) -> None:
    if time_ns > gap_ns(txn):
        txn.put(keys.VERSION_GAP, records.encode(time_ns))


def _is_recent(loss: Loss, now_ns: int) -> bool:
    return abs(now_ns - loss.made_ns) < DAY_NS  # a clock that was wrong then must not keep the finding for ever
