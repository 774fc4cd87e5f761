"""Tracks files that a mount may have open without having reported it, so that they survive being unlinked.

A mount opens a file under a read lease and reports that a moment later (read_leases.py). If it is disconnected or hangs
in between, it reports the open only when it returns, and others may have removed the file by then.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.sessions.session import Session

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
        return any(ino in files for files in list(self._files.values()))

    def went_silent(self, session: Session) -> None:
        """Record that a session has gone silent. It may have open any file on which it had a lease."""
        if session.may_rely and session.files:
            self._files[session.id] = session.files | self._files.get(session.id, set())
            self._until_s[session.id] = inf

    def returned(self, session: Session) -> None:
        if session.id in self._files:
            self._until_s[session.id] = self._monotonic() + _REPORT_S

    def ended(self, session: Session) -> None:
        self._files.pop(session.id, None)
        self._until_s.pop(session.id, None)

    def expire(self) -> None:
        """Forget the files of mounts that have had time to report their opens."""
        now_s = self._monotonic()
        for session_id in [one for one, until_s in self._until_s.items() if until_s <= now_s]:
            del self._files[session_id], self._until_s[session_id]
