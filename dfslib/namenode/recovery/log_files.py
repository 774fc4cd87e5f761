"""What datanodes have of a namenode's log: how far it leads, and journals of it with which a restore goes on."""

from __future__ import annotations

import asyncio
import io
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InputOutput, NotFound
from dfslib.namenode.recovery.opening import Joiner
from dfslib.namenode.recovery.recent import as_journals, header_of
from dfslib.namenode.store.checkpoint_format import FileName, Header
from dfslib.runtime.logs import event
from dfslib.transfer.metadata_files import get_log, get_log_head, list_log
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.frames import frame
from dfslib.wire.log import read_log
from dfslib.wire.positions import Position, parse_position

log = logging.getLogger("dfs.checkpoint")

_TRIES: Final = 3
"""Files that are looked at, the newest ones, until one has a commit."""
_HEAD_BYTES: Final = 1 << 20
"""No more is read of a file: all its commits are of one run, and the first one tells what that went on from."""


class Logged(NamedTuple):
    """What a datanode's log leads to, and the `header` of a late part of it. None where that cannot be told."""

    position: Position | None = None
    header: Header | None = None


async def look_at_log(session: PeerSession, url: str) -> Logged:
    """Raises DfsError where the datanode does not answer, or not as it should."""
    listed = await list_log(session, url)
    position = parse_position(listed.position) if listed.position else None
    for name in sorted(listed.files, reverse=True)[:_TRIES]:
        with suppress(NotFound, InputOutput):  # given up meanwhile, or damaged
            head = io.BytesIO(await get_log_head(session, url, name, _HEAD_BYTES))
            if (header := header_of(record for _, record in read_log(head))) is not None:
                return Logged(position, header)
    return Logged(position)


async def bring_logs(session: PeerSession, sources: Sequence[Joiner], folder: Path) -> list[dict[FileName, Path]]:
    """The journals of each datanode that has some; they are made in `folder`. Raises OSError."""
    found: list[dict[FileName, Path]] = []
    for source in sources:
        own = folder / f"log-{source.node}"
        own.mkdir()
        try:
            for name in (await list_log(session, source.url)).files:
                await get_log(session, source.url, name, own / "sent")
                await asyncio.to_thread(_convert, own / "sent", own / "records" / name)
        except DfsError as error:
            log.warning(event("the log on a datanode cannot be read", url=source.url, reason=error))
        found.append(await asyncio.to_thread(as_journals, own / "records", own))
    return found


def _convert(sent: Path, records: Path) -> None:
    """From the form of wire/log.py to that of files beside the store."""
    records.parent.mkdir(exist_ok=True)
    with sent.open("rb") as file, records.open("wb") as target:
        for _, record in read_log(file):
            target.write(frame(record))
