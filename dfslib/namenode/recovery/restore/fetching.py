"""Lists the datanodes' archives, and downloads and checks the newest usable chain of files.

Local files, from a standby log or a quarantined store, are used too if they continue the archive.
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
from dfslib.model import NodeId
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.replication.archive.branches import Branch, branches, describe_diverged, described, is_past, joins
from dfslib.namenode.replication.archive.chains import Chain, best_chain
from dfslib.namenode.store import checkpoint_format as files
from dfslib.namenode.store.checkpoint_check import check_file
from dfslib.namenode.store.checkpoint_format import Damaged, FileName, Header, TooNew
from dfslib.runtime.logs import event
from dfslib.transfer.metadata_files import get_file, get_head, list_files
from dfslib.transfer.peer_session import PeerSession
from dfslib.tree.transactions.history import was_dropped
from dfslib.version import too_new

log = logging.getLogger("dfs.checkpoint")

Copy = tuple[FileName, str]
"""A file's name, and the URL of a datanode that has it or the `address_here` of a local file."""
_HERE: Final = "file:"
_TRIES: Final = 3
"""How many of a datanode's newest files are tried until one has a readable header."""


def address_here(path: Path) -> str:
    """Return the URI of a local file. The path may be relative."""
    return path.absolute().as_uri()


def path_here(address: str) -> Path:
    """Return the local path of a `file:` URI made by `address_here`. The name may contain any bytes."""
    return Path(os.fsdecode(unquote_to_bytes(urlsplit(address).path)))


class Fetched(NamedTuple):
    """The downloaded and verified files for a restore: a checkpoint and its consecutive segments.

    `copies` says where each file came from, and `epoch` is the highest epoch of any file that was listed.
    """

    chain: Chain
    headers: list[Header]
    paths: list[Path]
    epoch: int
    copies: list[Copy]


async def survey(session: PeerSession, sources: Sequence[Joiner]) -> list[Branch]:
    """Return the distinct branches of history in these datanodes' archives; none if no header can be read."""
    return await _branches(session, sources, await _list(session, sources))


async def newest_header(session: PeerSession, url: str, names: Iterable[FileName]) -> Header | None:
    """Return the newest readable header among a datanode's files. Raises Unavailable."""
    newest = sorted(names, key=lambda name: (name.epoch, name.last, name.first), reverse=True)
    for name in newest[:_TRIES]:
        try:
            return files.read_header(io.BytesIO(await get_head(session, url, str(name), files.HEADER_BYTES)))
        except (NotFound, InputOutput, Damaged) as error:
            log.warning(event("cannot read an archive file", name=name, url=url, reason=error))
    return None


async def fetch(
    session: PeerSession,
    sources: Sequence[Joiner],
    folder: Path,
    here: Sequence[Mapping[FileName, Path]],
    without: Collection[Copy],
    doubted: Collection[FileName],
) -> Fetched:
    """Download into `folder` the checkpoint and segments that reach the latest commit, and verify them.

    Files may come from any of `sources` and from `here`. That holds groups of local files, which each have one history
    and may already be in `folder`. Files in `without` are skipped. Checkpoints in `doubted` are hashed whatever their
    size.

    Raises InvalidArgument if the archives have diverged, and OSError if `folder` cannot be written. Raises Unavailable
    if no chain is complete and correct, or if a file has a newer format: an older file must not replace it.
    """
    listed = await _list(session, sources)
    found = await _branches(session, sources, listed)
    if len(found) > 1:
        raise InvalidArgument(f"{describe_diverged(found)}: choose one of these datanodes with 'from'")
    tip = found[0].newest if found else None
    where: dict[FileName, list[str]] = {}
    described_here = [(group, await asyncio.to_thread(_headers, group, sources[0].cluster_id)) for group in here]
    # The furthest first: a former standby may end with a commit that was in flight at a power cut and then dropped.
    for group, known in sorted(described_here, key=lambda one: max(map(_reach, one[1].values()), default=()))[::-1]:
        ours = _same_history(known, tip)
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
            log.warning(event("archive file does not continue the previous one", name=name, url=where[name].pop(0)))
            del had[name]
    asked = ", ".join(sorted(source.url for source in sources))
    raise Unavailable(
        f"no complete copy of the metadata was found on {asked}; the namenode's log has the details. "
        "`dfs restore FILE` restores a backup"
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
            log.warning(event("cannot list a datanode's archive", url=source.url, reason=error))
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
            log.warning(event("cannot inspect the archive", url=source.url, reason=error))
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
    """Download a file from the first of `urls` that has a valid copy, and return its header, or None.

    URLs that fail are removed from `urls`.
    """
    while urls:
        try:
            await _download(session, urls[0], name, path)
            header = await asyncio.to_thread(check, path)
            if tip is None or is_past(header, tip):
                return header
            reason: Exception | str = f"it ends at {described(header)}, which the newest file does not continue"
        except TooNew as error:
            text = too_new(f"{name} at {urls[0]}, the newest copy of the metadata,", error.format)
            raise Unavailable(text) from error
        except (DfsError, Damaged) as error:
            reason = error
        log.warning(event("unusable archive file", name=name, url=urls.pop(0), reason=reason, action="trying another"))
    return None


async def _download(session: PeerSession, url: str, name: FileName, path: Path) -> None:
    if not url.startswith(_HERE):
        await get_file(session, url, str(name), path)
    elif url != address_here(path):
        await asyncio.to_thread(shutil.copyfile, path_here(url), path)


def _reach(header: Header) -> tuple[int, ...]:
    """Return a key that sorts archive files by their last commit. On a tie, the later timeline sorts last."""
    return header.epoch, header.last, header.runs[-1].first if header.runs else 0


def _headers(here: Mapping[FileName, Path], cluster_id: str) -> dict[FileName, Header]:
    headers: dict[FileName, Header] = {}
    for name, path in here.items():
        try:
            with path.open("rb") as file:
                header = files.read_header(file)
        except Damaged as error:
            log.warning(event("cannot read an archive file", name=name, path=path, reason=error))
            continue
        if header.cluster_id == cluster_id:
            headers[name] = header
    return headers


def _same_history(headers: Mapping[FileName, Header], tip: Header | None) -> dict[FileName, Header]:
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
                "logged changes have diverged from the archive",
                kept=described(newest),
                copies=described(tip),
                action="restoring the archive",
            )
        )
        return {}
    return {name: header for name, header in headers.items() if is_past(header, newest)}


def _ends_with_dropped(header: Header, tip: Header) -> bool:
    if header.head is None or tip.history is None or header.epoch != tip.epoch:
        return False
    return was_dropped(header.head.run, header.last, tip.history)
