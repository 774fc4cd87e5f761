"""What copies the datanodes have, and the newest one that can be used, downloaded and checked (checking.py).

Files that lie here, of a store that was set aside, are taken as well where they go on from what the datanodes have.
"""

from __future__ import annotations

import asyncio
import io
import logging
import os
import shutil
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

from dfslib.errors import DfsError, InputOutput, InvalidArgument, NotFound, Unavailable
from dfslib.migrations import too_new
from dfslib.model import NodeId
from dfslib.namenode.metadata.history import was_dropped
from dfslib.namenode.recovery.branches import Branch, branches, described, is_past, joins, parted
from dfslib.namenode.recovery.chains import Chain, best_chain
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.store import checkpoint_format as files
from dfslib.namenode.store.checkpoint_check import check_file
from dfslib.namenode.store.checkpoint_format import Damaged, FileName, Header, TooNew
from dfslib.runtime.logs import event
from dfslib.transfer.metadata_files import get_file, get_head, list_files
from dfslib.transfer.peer_session import PeerSession

log = logging.getLogger("dfs.checkpoint")

Copy = tuple[FileName, str]
"""A file, and the URL of the datanode that has it, or what `address_here` says where it lies here."""
_HERE: Final = "file:"
_TRIES: Final = 3
"""Copies of a datanode that are looked at, the newest ones, until one can be read."""


def address_here(path: Path) -> str:
    """Of a file that lies here, also where its folder was given as a relative one."""
    return path.absolute().as_uri()


def path_here(address: str) -> Path:
    """Of what `address_here` has named, whatever bytes are in its name."""
    return Path(os.fsdecode(unquote_to_bytes(urlsplit(address).path)))


class Fetched(NamedTuple):
    """A chain of files, all of them found to be as they were written, and to go on from one another; `copies` tells
    where each is from. `epoch`: the latest of all files that were seen."""

    chain: Chain
    headers: list[Header]
    paths: list[Path]
    epoch: int
    copies: list[Copy]


async def survey(session: PeerSession, sources: Sequence[Joiner]) -> list[Branch]:
    """To what the copies that these have lead, none where there is no copy whose beginning can be read."""
    return await _branches(session, sources, await _list(session, sources))


async def newest_header(session: PeerSession, url: str, names: Iterable[FileName]) -> Header | None:
    """Of the newest one of a datanode's copies whose beginning can be read. Raises Unavailable."""
    newest = sorted(names, key=lambda name: (name.epoch, name.last, name.first), reverse=True)
    for name in newest[:_TRIES]:
        try:
            return files.read_header(io.BytesIO(await get_head(session, url, str(name), files.HEADER_BYTES)))
        except (NotFound, InputOutput, Damaged) as error:
            log.warning(event("copy cannot be read", name=name, url=url, reason=error))
    return None


async def fetch(
    session: PeerSession,
    sources: Sequence[Joiner],
    folder: Path,
    here: Sequence[Mapping[FileName, Path]],
    without: Collection[Copy],
    doubted: Collection[FileName],
) -> Fetched:
    """Bring the chain that leads furthest to `folder`, over the files of all sources, and those that are `here`, each
    group of them of one past, and may lie in `folder` already, but for those that turned out to be wrong. The
    keys of `doubted` checkpoints are hashed, however many they are.

    Raises InvalidArgument where the sources' copies have parted; Unavailable where none is complete and right (what was
    wrong with which file is logged), or one has a format that this build does not know: an older one must not take its
    place. OSError where `folder` cannot take it.
    """
    listed = await _list(session, sources)
    found = await _branches(session, sources, listed)
    if len(found) > 1:
        raise InvalidArgument(f"{parted(found)}: name one of these datanodes with 'from'")
    tip = found[0].newest if found else None
    where: dict[FileName, list[str]] = {}
    described_here = [(group, await asyncio.to_thread(_headers, group, sources[0].cluster_id)) for group in here]
    # The furthest first: a former standby may end with a commit that was in flight at a power cut and then dropped.
    for group, known in sorted(described_here, key=lambda one: max(map(_reach, one[1].values()), default=()))[::-1]:
        ours = _going_on(known, tip)
        if ours:
            tip = max([*ours.values(), *([tip] if tip else [])], key=lambda header: (header.epoch, header.last))
        for name in ours:
            where.setdefault(name, []).append(address_here(group[name]))
    for source in sources:
        for name in listed[source]:
            where.setdefault(name, []).append(source.url)
    where = {name: [url for url in urls if (name, url) not in without] for name, urls in where.items()}
    latest = max((name.epoch for name in where), default=0)
    had: dict[FileName, tuple[Header, str]] = {}
    while (chain := best_chain(name for name, urls in where.items() if urls)) is not None:
        for name in chain.files:
            if name not in had:
                check = partial(check_file, name=name, cluster_id=sources[0].cluster_id, is_doubted=name in doubted)
                header = await _fetch_one(session, where[name], name, check, folder / str(name), tip)
                if header is None:
                    break
                had[name] = header, where[name][0]
        else:
            names = chain.files
            headers = [had[name][0] for name in names]
            if (wrong := _not_joined(headers)) is None:
                paths = [folder / str(name) for name in names]
                copies = [(name, had[name][1]) for name in names]
                return Fetched(chain, headers, paths, latest, copies)
            name = names[wrong]
            log.warning(event("copy does not go on from the one before", name=name, url=where[name].pop(0)))
            del had[name]
    asked = ", ".join(sorted(source.url for source in sources))
    raise Unavailable(
        f"no complete copy of the metadata that can be used is on {asked}; the log says why. "
        "`dfs restore FILE` takes a backup"
    )


def _not_joined(headers: Sequence[Header]) -> int | None:
    return next((at for at in range(1, len(headers)) if not joins(headers[at - 1], headers[at])), None)


async def _list(session: PeerSession, sources: Iterable[Joiner]) -> dict[Joiner, list[FileName]]:
    listed: dict[Joiner, list[FileName]] = {}
    for source in sources:
        listed[source] = []
        try:
            found = await list_files(session, source.url)
        except DfsError as error:
            log.warning(event("datanode does not list its copies", url=source.url, reason=error))
            continue
        listed[source] = [name for file in found if (name := files.parse_name(file.name)) is not None]
    return listed


async def _branches(
    session: PeerSession, sources: Sequence[Joiner], listed: Mapping[Joiner, Sequence[FileName]]
) -> list[Branch]:
    newest: dict[NodeId, Header] = {}
    for source in sources:
        try:
            header = await newest_header(session, source.url, listed[source])
        except Unavailable as error:
            log.warning(event("copies cannot be looked at", url=source.url, reason=error))
            continue
        if header is not None:
            newest[source.node] = header
    return branches(newest)


async def _fetch_one(
    session: PeerSession,
    urls: list[str],
    name: FileName,
    check: Callable[[Path], Header],
    path: Path,
    tip: Header | None,
) -> Header | None:
    """From the first of `urls` whose file can be used, which then is the first one; None where none is left."""
    while urls:
        try:
            await _bring(session, urls[0], name, path)
            header = await asyncio.to_thread(check, path)
            if tip is None or is_past(header, tip):
                return header
            reason: Exception | str = f"it leads to {described(header)}, and the newest copy does not go on from there"
        except TooNew as error:
            text = too_new(f"{name} at {urls[0]}, the newest copy of the metadata,", error.format)
            raise Unavailable(text) from error
        except (DfsError, Damaged) as error:
            reason = error
        log.warning(event("copy cannot be used", name=name, url=urls.pop(0), reason=reason, action="trying another"))
    return None


async def _bring(session: PeerSession, url: str, name: FileName, path: Path) -> None:
    if not url.startswith(_HERE):
        await get_file(session, url, str(name), path)
    elif url != address_here(path):
        await asyncio.to_thread(shutil.copyfile, path_here(url), path)


def _reach(header: Header) -> tuple[int, ...]:
    """Of two commits with one number, that of the later run counts."""
    return header.epoch, header.last, header.runs[-1].first if header.runs else 0


def _headers(here: Mapping[FileName, Path], cluster_id: str) -> dict[FileName, Header]:
    headers: dict[FileName, Header] = {}
    for name, path in here.items():
        try:
            with path.open("rb") as file:
                header = files.read_header(file)
        except Damaged as error:
            log.warning(event("copy cannot be read", name=name, path=path, reason=error))
            continue
        if header.cluster_id == cluster_id:
            headers[name] = header
    return headers


def _going_on(headers: Mapping[FileName, Header], tip: Header | None) -> dict[FileName, Header]:
    """Return the local files that share one history with each other and with `tip`, the newest file so far."""
    if tip is not None:
        headers = {name: header for name, header in headers.items() if not _ends_with_dropped(header, tip)}
    if not headers:
        return {}
    newest = max(headers.values(), key=_reach)
    if tip is not None and is_past(newest, tip):
        newest = tip
    elif tip is not None and not is_past(tip, newest):
        log.critical(
            event(
                "changes that were kept have parted from the copies",
                kept=described(newest),
                copies=described(tip),
                action="the copies are restored",
            )
        )
        return {}
    return {name: header for name, header in headers.items() if is_past(header, newest)}


def _ends_with_dropped(header: Header, tip: Header) -> bool:
    if header.head is None or tip.history is None or header.epoch != tip.epoch:
        return False
    return was_dropped(header.head.run, header.last, tip.history)
