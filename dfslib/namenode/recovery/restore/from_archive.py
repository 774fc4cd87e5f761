"""Restores the metadata from the datanodes' archives, retrying with other files if one turns out to be invalid.

If interrupted, the store stays marked as incomplete and the restore starts over.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restore.batches import WrongCheckpoint
from dfslib.namenode.recovery.restore.fetching import Copy, Fetched, fetch
from dfslib.namenode.recovery.restore.filling import NotAsWritten, apply, clear, mark
from dfslib.namenode.recovery.standby_files import bring_logs
from dfslib.namenode.store.checkpoint_format import FileName
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import PeerSession
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire.positions import Position, parse_position

log = logging.getLogger("dfs.checkpoint")

_PAUSES_S: Final = (1.0, 5.0)
"""The pauses before asking again for commits that datanodes have received but not delivered. An answer may have been
lost, or a datanode may be restarting. Whatever the new epoch begins without is lost for good.
"""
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
    """Restore the store from the newest usable archive files on the datanodes `sources`.

    The store gets a later epoch than any seen in a file or by `members`, which are all connected datanodes of the
    cluster. `folder` is scratch space. `aside` returns the files of quarantined stores, and may create some in the
    folder it is given. An invalid checkpoint is added to `doubted`, so that every copy of it is hashed before use, in
    later calls too.

    Raises as `fetch` and `apply`, except NotAsWritten and WrongCheckpoint.
    """
    without: set[Copy] = set()
    wrong: set[bytes] = set()
    suspicious = False
    pauses_s = iter(_PAUSES_S)
    while True:
        await asyncio.to_thread(_emptied, folder)  # an interrupted restore may have left files
        progress("looking for the newest metadata archive")
        here = [*await bring_logs(session, sources, folder), await asyncio.to_thread(aside, folder)]
        fetched = await fetch(session, sources, folder, here, without, doubted)
        hashes = await asyncio.to_thread(_hashes, fetched) if suspicious else {}
        if tried := {copy for copy, digest in hashes.items() if digest in wrong}:
            without |= tried  # every datanode may have the same wrong file, and a large store takes minutes to fill
            continue
        if _latest_beyond(fetched, sources) is not None and (pause_s := next(pauses_s, None)) is not None:
            log.warning(event("datanodes have not delivered all their commits", next_attempt_s=pause_s))
            await asyncio.sleep(pause_s)
            continue
        epoch = 1 + max(fetched.epoch, *(joiner.epoch for joiner in members), *map(_epoch_received, members))
        await mark(engine, sources[0].cluster_id)
        await clear(engine)
        try:
            await apply(engine, fetched, epoch, lambda done: progress(f"{done} keys written"), one_by_one=suspicious)
        except WrongCheckpoint as error:
            await clear(engine)  # now: there may be no other copy, and the tokens in it would be accepted
            name, url = fetched.copies[0]
            if name in doubted:
                raise InputOutput(f"{name} has changed since it was checked: {error}") from error
            log.warning(event("unusable archive file", name=name, url=url, reason=error, action="checking all of them"))
            doubted.add(name)
            continue
        except NotAsWritten as error:
            log.critical(event("restored metadata has the wrong digest", where=error, action="trying others"))
            if error.copy is not None:
                without.add(error.copy)
                wrong.add(hashes[error.copy])
            suspicious = True
            continue
        await asyncio.to_thread(shutil.rmtree, folder)
        _log_missing_commits(fetched, members)
        return fetched


def _hashes(fetched: Fetched) -> dict[Copy, bytes]:
    """Return a cumulative hash for each fetched file, covering it and all files before it.

    It identifies a sequence that failed: the same file may be valid after other ones. Blocks. Raises OSError.
    """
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


def _epoch_received(joiner: Joiner) -> int:
    return parse_position(joiner.position).epoch if joiner.position else 0


def _latest_beyond(fetched: Fetched, joiners: Sequence[Joiner]) -> Position | None:
    """Return the latest commit that any of these datanodes has received, if the fetched files end before it."""
    position = fetched.headers[-1].position
    latest = max((parse_position(joiner.position) for joiner in joiners if joiner.position), default=None)
    if position is None or latest is None:
        return None
    # Two commits share a number if one of them was in flight at a power cut.
    return latest if (latest.epoch, latest.number) > (position.epoch, position.number) else None


def _log_missing_commits(fetched: Fetched, members: Sequence[Joiner]) -> None:
    """Log it if a datanode has received commits that could not be restored."""
    if (latest := _latest_beyond(fetched, members)) is not None:
        log.critical(
            event(
                "the latest changes could not be restored: their copies are damaged or missing",
                restored=fetched.headers[-1].last,
                received=latest.number,
                epoch=latest.epoch,
            )
        )
