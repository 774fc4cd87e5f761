"""Checks the invariants of volume records and their uses."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from dfslib.tree import volumes
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.transactions.engine import ReadTxn


def check_volumes(txn: ReadTxn) -> Iterator[Problem]:
    """Yield the violations. A volume's directory may be missing."""
    for volume in volumes.scan_volumes(txn):
        if volumes.find_volume(txn, volume.id) != volume:
            yield Problem(f"the volume {volume.id.name} is stored under another name")
    uses = volumes.scan_uses(txn)
    for use in uses:
        what = f"the use of the volume {use.volume.name} on {use.host}"
        record = volumes.find_volume(txn, use.volume)
        if volumes.find_use(txn, use.volume, use.generation) != use:
            yield Problem(f"{what} is stored under another key")
        if record is None or record.removed_ns:
            yield Problem(f"{what} has outlived the volume")
        elif use.claims != (use.writes and record.access == "exclusive") or (use.writes and record.access == "ro"):
            yield Problem(f"{what} does not match its access mode, {record.access}")
    for name, count in Counter(use.volume for use in uses if use.claims).items():
        if count > 1:
            yield Problem(f"the exclusive volume {name.name} has {count} holders")
