"""What is in a directory, as a datanode is told who makes an archive of it."""

from __future__ import annotations

from dfslib.wire.messages import ListingBody


class EntriesBody(ListingBody, frozen=True):
    """`ino`: of the directory; 0 from a namenode that does not tell."""

    ino: int = 0
