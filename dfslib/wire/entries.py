"""The response to `GET /cluster/entries`, with which a datanode lists a directory to build an archive of it."""

from __future__ import annotations

from dfslib.wire.messages import ListingBody


class EntriesBody(ListingBody, frozen=True):
    """Namenode to datanode: a page of a directory listing. `ino` is the directory's inode number, or 0 if not sent."""

    ino: int = 0
