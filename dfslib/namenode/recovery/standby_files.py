"""Reads the log that a standby datanode has stored: its position, its last commit, or all of it for a restore."""

from __future__ import annotations

import asyncio
import io
import logging
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from dfslib.errors import DfsError, InputOutput, NotFound
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.replication.archive.stretches import Commits, from_standby, write_archived
from dfslib.namenode.store.checkpoint_format import Commit, FileName, Header, lineage_in
from dfslib.runtime.logs import event
from dfslib.transfer.metadata_files import get_log, get_log_head, list_log
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.log import read_log
from dfslib.wire.positions import Position, parse_position

log = logging.getLogger("dfs.checkpoint")

_TRIES: Final = 3
"""How many of the newest files are tried."""
_HEAD_BYTES: Final = 1 << 20
"""The start of a file identifies its history: its commits share a timeline, and its header lists earlier ones."""


class Logged(NamedTuple):
    """The last position in a datanode's standby log, and the header of its newest readable file. None if unknown."""

    position: Position | None = None
    header: Header | None = None


async def look_at_log(session: PeerSession, url: str) -> Logged:
    """Request the position and newest header of a datanode's standby log. Raises DfsError if the request fails."""
    listed = await list_log(session, url)
    position = parse_position(listed.position) if listed.position else None
    for name in sorted(listed.files, reverse=True)[:_TRIES]:
        with suppress(NotFound, InputOutput):  # deleted meanwhile, or damaged
            if parts := _decode(io.BytesIO(await get_log_head(session, url, name, _HEAD_BYTES))):
                return Logged(position, parts[-1].archive_header())
    return Logged(position)


async def fetch_commit(session: PeerSession, url: str, position: Position, folder: Path) -> Commit | None:
    """Return the commit at `position` if a file of the datanode's log ends with it. Raises DfsError or OSError."""
    with tempfile.TemporaryDirectory(prefix="standby-", dir=folder) as downloads:
        for name in sorted((await list_log(session, url)).files, reverse=True)[:_TRIES]:
            parts = await _download(session, url, name, Path(downloads))
            if parts and (head := lineage_in(last := parts[-1].commits[-1])) and head.chain == position.chain:
                return last
    return None


async def bring_logs(session: PeerSession, sources: Sequence[Joiner], folder: Path) -> list[dict[FileName, Path]]:
    """Download each datanode's log into `folder`, as archived segments. Raises OSError."""
    found: list[dict[FileName, Path]] = []
    for source in sources:
        own = folder / f"log-{source.node}"
        own.mkdir()
        found.append({})
        try:
            for name in (await list_log(session, source.url)).files:
                found[-1] |= await asyncio.to_thread(
                    write_archived, await _download(session, source.url, name, own), own
                )
        except DfsError as error:
            log.warning(event("the log on a datanode cannot be read", url=source.url, reason=error))
    return found


async def _download(session: PeerSession, url: str, name: str, folder: Path) -> list[Commits]:
    await get_log(session, url, name, path := folder / "download")
    with path.open("rb") as file:
        return await asyncio.to_thread(_decode, file)


def _decode(file: BinaryIO) -> list[Commits]:
    return from_standby(record for _, record in read_log(file))
