"""Tracks files that a mount may have open without having reported it, so that they survive being unlinked.

A mount opens a file under a read lease and reports that a moment later. If it is disconnected or hangs
in between, it reports the open only when it returns, and others may have removed the file by then.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.sessions.lease_table import Holder

_REPORT_S: Final = 5.0
"""A mount reports its opens within this time after it returns."""


class UnreportedOpens:
    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._files: dict[str, set[InodeId]] = {}
        """By session."""
        self._until_s: dict[str, float] = {}

    def __contains__(self, ino: object) -> bool:
        """Return whether a mount may have this inode open without having reported it. Safe from any thread."""
        return bool(self._files) and any(ino in files for files in list(self._files.values()))

    def went_silent(self, holder: Holder) -> None:
        """Record that a session has gone silent. It may have open any file on which it had a lease."""
        if files := holder.readable():
            self._files[holder.id] = files | self._files.get(holder.id, set())
            self._until_s[holder.id] = inf

    def returned(self, holder: Holder) -> None:
        if holder.id in self._files:
            self._until_s[holder.id] = self._monotonic() + _REPORT_S

    def ended(self, holder: Holder) -> None:
        self._files.pop(holder.id, None)
        self._until_s.pop(holder.id, None)

    def expire(self) -> None:
        """Forget the files of mounts that have had time to report their opens."""
        now_s = self._monotonic()
        for session_id in [one for one, until_s in self._until_s.items() if until_s <= now_s]:
            del self._files[session_id], self._until_s[session_id]
