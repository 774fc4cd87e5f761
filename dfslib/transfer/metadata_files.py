"""Transfer metadata archives and log files to and from datanodes. Raises the datanode's DfsError, or Unavailable."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import aiohttp
from crc32c import crc32c

from dfslib.errors import ChecksumMismatch, Unavailable
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire import messages, routes
from dfslib.wire.messages import LogFilesBody, MetadataFileBody, MetadataListBody
from dfslib.wire.positions import Position

_STALL_S: Final = 30
_TIMEOUT: Final = aiohttp.ClientTimeout(total=None, sock_connect=5, sock_read=_STALL_S)
_PIECE_BYTES: Final = 1 << 20


async def list_files(session: PeerSession, url: str) -> list[MetadataFileBody]:
    async with _request(session, "GET", _address(url)) as answer:
        return messages.decode(await answer.read(), MetadataListBody).files


async def put_file(
    session: PeerSession,
    url: str,
    name: str,
    pieces: AsyncIterator[bytes],
    size: int,
    checksum: int,
    position: Position | None,
) -> None:
    """Store a metadata file durably on a datanode. `position` is the log position that the file ends at."""
    headers = {routes.HEADER_CRC32C: f"{checksum:08x}", "Content-Length": str(size)}
    if position is not None:
        headers[routes.HEADER_POSITION] = str(position)
    async with _request(session, "PUT", _address(url, name), data=pieces, headers=headers) as answer:
        await answer.read()


async def get_file(session: PeerSession, url: str, name: str, path: Path) -> None:
    """Download a metadata file to `path`. Raises ChecksumMismatch if it arrives corrupted."""
    checksum = 0
    async with _request(session, "GET", _address(url, name)) as answer:
        with path.open("wb") as file:
            async for piece in answer.content.iter_chunked(_PIECE_BYTES):
                checksum = crc32c(piece, checksum)
                file.write(piece)
        announced = answer.headers.get(routes.HEADER_CRC32C)
    if announced != f"{checksum:08x}":
        raise ChecksumMismatch(f"{name} from {url} is corrupt: expected CRC32C {announced}, got {checksum:08x}")


async def get_head(session: PeerSession, url: str, name: str, size: int) -> bytes:
    """Return up to `size` bytes from the start of a metadata file, without verifying its checksum."""
    return await _get_head(session, _address(url, name), size)


async def _get_head(session: PeerSession, address: str, size: int) -> bytes:
    head = bytearray()
    async with _request(session, "GET", address) as answer:
        async for piece in answer.content.iter_chunked(size):
            head += piece
            if len(head) >= size:
                break
    return bytes(head[:size])


async def delete_file(session: PeerSession, url: str, name: str) -> None:
    async with _request(session, "DELETE", _address(url, name)) as answer:
        await answer.read()


async def list_log(session: PeerSession, url: str) -> LogFilesBody:
    """List the files of a datanode's standby log."""
    async with _request(session, "GET", _log_address(url)) as answer:
        return messages.decode(await answer.read(), LogFilesBody)


async def get_log(session: PeerSession, url: str, name: str, path: Path) -> None:
    """Download a standby log file to `path`. Its frames carry their own checksums (see wire/log.py)."""
    async with _request(session, "GET", _log_address(url, name)) as answer:
        with path.open("wb") as file:
            async for piece in answer.content.iter_chunked(_PIECE_BYTES):
                file.write(piece)


async def get_log_head(session: PeerSession, url: str, name: str, size: int) -> bytes:
    """Return up to `size` bytes from the start of a standby log file."""
    return await _get_head(session, _log_address(url, name), size)


def _log_address(url: str, name: str = "") -> str:
    return url.rstrip("/") + routes.LOG + (f"/{name}" if name else "")


def _address(url: str, name: str = "") -> str:
    return url.rstrip("/") + routes.METADATA + (f"/{name}" if name else "")


@asynccontextmanager
async def _request(
    session: PeerSession,
    method: str,
    url: str,
    data: AsyncIterator[bytes] | None = None,
    headers: dict[str, str] | None = None,
) -> AsyncIterator[aiohttp.ClientResponse]:
    try:
        async with session.request(method, url, data=data, headers=headers, timeout=_TIMEOUT) as answer:
            if answer.status >= 300:
                raise messages.decode_error(await answer.read(), answer.status)
            yield answer
    except (aiohttp.ClientError, TimeoutError) as error:
        raise Unavailable(f"{url}: {str(error) or type(error).__name__}") from error
