"""A restore as a whole: copies of the datanodes are fetched and applied to an emptied store, and others where one of
them turns out to be wrong. Ended at any moment, it leaves a store that is marked, and begins anew."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput
from dfslib.namenode.metadata.engine import MetadataEngine
from dfslib.namenode.recovery.batches import WrongCheckpoint
from dfslib.namenode.recovery.fetching import Copy, Fetched, fetch
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restoring import NotAsWritten, apply, clear, mark
from dfslib.namenode.recovery.standby_files import bring_logs
from dfslib.namenode.store.checkpoint_format import FileName
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.positions import Position, parse_position

log = logging.getLogger("dfs.checkpoint")

_PAUSES_S: Final = (1.0, 5.0)
"""Before datanodes are asked again for what they were brought: an answer may have been lost, or one of them starts
anew. What the new epoch begins without is given up for good."""
_READ_BYTES: Final = 1 << 20


async def recover(
    engine: MetadataEngine,
    session: PeerSession,
    sources: Sequence[Joiner],
    members: Sequence[Joiner],
    folder: Path,
    aside: Callable[[Path], Mapping[FileName, Path]],
    progress: Callable[[str], None],
    doubted: set[FileName],
) -> Fetched:
    """Fill the store with the best of what `sources` have, in an epoch later than all that `members`, datanodes of the
    same cluster, or any file tell of. `folder` is this function's own, for the files. `aside` tells which ones lie
    here, of a store that was set aside, and may make some in a folder that it is given. A checkpoint that is wrong
    gets into `doubted`: each copy of those is hashed before the store is filled with it, also by later calls.

    Raises what `fetch` and `apply` raise, but for NotAsWritten and WrongCheckpoint.
    """
    without: set[Copy] = set()
    wrong: set[bytes] = set()
    suspicious = False
    pauses_s = iter(_PAUSES_S)
    while True:
        await asyncio.to_thread(_emptied, folder)  # of a restore that was broken off, too
        progress("looking for the newest copy")
        here = [*await bring_logs(session, sources, folder), await asyncio.to_thread(aside, folder)]
        fetched = await fetch(session, sources, folder, here, without, doubted)
        hashes = await asyncio.to_thread(_hashes, fetched) if suspicious else {}
        if tried := {copy for copy, digest in hashes.items() if digest in wrong}:
            without |= tried  # each datanode may have them, and to fill a large store takes minutes
            continue
        if _latest_beyond(fetched, sources) is not None and (pause_s := next(pauses_s, None)) is not None:
            log.warning(event("datanodes were brought more than they have shown", next_attempt_s=pause_s))
            await asyncio.sleep(pause_s)
            continue
        epoch = 1 + max(fetched.epoch, *(joiner.epoch for joiner in members), *map(_epoch_brought, members))
        await mark(engine, sources[0].cluster_id)
        await clear(engine)
        try:
            await apply(engine, fetched, epoch, lambda done: progress(f"{done} keys written"), one_by_one=suspicious)
        except WrongCheckpoint as error:
            await clear(engine)  # at once: there may be no other copy, and its tokens would count
            name, url = fetched.copies[0]
            if name in doubted:
                raise InputOutput(f"{name} was right when it came, and is not any more: {error}") from error
            log.warning(event("copy cannot be used", name=name, url=url, reason=error, action="checking all of them"))
            doubted.add(name)
            continue
        except NotAsWritten as error:
            log.critical(event("copies do not lead to what they should", where=error, action="trying others"))
            if error.copy is not None:
                without.add(error.copy)
                wrong.add(hashes[error.copy])
            suspicious = True
            continue
        await asyncio.to_thread(shutil.rmtree, folder)
        _tell_of_what_is_missing(fetched, members)
        return fetched


def _hashes(fetched: Fetched) -> dict[Copy, bytes]:
    """Of each file with all before it: behind other ones it may be right. For a thread. Raises OSError."""
    hasher, found = hashlib.sha256(), {}
    for copy, path in zip(fetched.copies, fetched.paths, strict=True):
        with path.open("rb") as file:
            while piece := file.read(_READ_BYTES):
                hasher.update(piece)
        found[copy] = hasher.digest()
    return found


def _emptied(folder: Path) -> None:
    if folder.exists():
        shutil.rmtree(folder)
    folder.mkdir()


def _epoch_brought(joiner: Joiner) -> int:
    return parse_position(joiner.position).epoch if joiner.position else 0


def _latest_beyond(fetched: Fetched, joiners: Sequence[Joiner]) -> Position | None:
    """The latest commit that one of these was brought, if the files do not lead to it."""
    position = fetched.headers[-1].position
    latest = max((parse_position(joiner.position) for joiner in joiners if joiner.position), default=None)
    if position is None or latest is None:
        return None
    # Two commits share a number if one of them was in flight at a power cut.
    return latest if (latest.epoch, latest.number) > (position.epoch, position.number) else None


def _tell_of_what_is_missing(fetched: Fetched, members: Sequence[Joiner]) -> None:
    """Where a datanode was brought more than any copy leads to, since copies are damaged or gone."""
    if (latest := _latest_beyond(fetched, members)) is not None:
        log.critical(
            event(
                "copies of the latest changes are damaged or gone",
                restored=fetched.headers[-1].last,
                brought=latest.number,
                epoch=latest.epoch,
            )
        )
