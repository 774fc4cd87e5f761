"""Asks mounts whether they still hold a file, before an open or a lock is refused because of them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.sessions.connection import Connection
from dfslib.namenode.sessions.session import Session
from dfslib.wire.open_modes import OpenMode, Probe, Probed

_REPLY_S: Final = 2.0
"""A healthy mount replies within a second, also if it is still writing the file. LOCK_NB must not wait much longer."""


class Probes:
    """Asks mounts in which modes they still have a file open, and collects their replies.

    `sessions` is keyed by id. `next_number` must never repeat, also across restarts, because mounts resend replies.
    """

    def __init__(self, sessions: Mapping[str, Session], next_number: Callable[[], int]) -> None:
        self._sessions = sessions
        self._next_number = next_number
        self._replies: dict[tuple[str, int], asyncio.Future[list[OpenMode]]] = {}
        self._silent: dict[str, Connection] = {}
        """Connections with an overdue reply, by session. They get no further probes, so only one caller waits."""

    async def ask(self, session_id: str, ino: InodeId) -> list[OpenMode] | None:
        """Return the modes in which the mount has the file open, or None if it does not reply in time."""
        session = self._sessions.get(session_id)
        if session is None or (connection := self._responsive(session)) is None:
            return None
        number = self._next_number()
        reply: asyncio.Future[list[OpenMode]] = asyncio.get_running_loop().create_future()
        self._replies[session_id, number] = reply
        try:
            connection.send(Probe(number, ino))
            await asyncio.wait([reply], timeout=_REPLY_S)
        finally:
            del self._replies[session_id, number]
        if reply.done():
            return reply.result()
        if session.connection is connection:
            self._silent[session_id] = connection
        return None

    def _responsive(self, session: Session) -> Connection | None:
        """Return the session's connection, if a reply can be expected on it."""
        return None if session.recovering or self._silent.get(session.id) is session.connection else session.connection

    def replied(self, session: Session, probed: Probed) -> None:
        self._silent.pop(session.id, None)
        if (reply := self._replies.get((session.id, probed.number))) is not None and not reply.done():
            reply.set_result(probed.modes)

    def ended(self, session: Session) -> None:
        self._silent.pop(session.id, None)
