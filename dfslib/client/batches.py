"""Read many small files with few requests. Each response is a tar archive in the order requested."""

from __future__ import annotations

import errno
import io
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, BinaryIO, Final
from urllib.parse import urljoin

from dfslib.client import remote_paths
from dfslib.client.bodies import Body
from dfslib.client.connections import Response
from dfslib.client.content import STALL_S, RemoteContent
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import FileInfo
from dfslib.client.transport import NoAnswer, Transport, error_of, os_error, read_all, read_some
from dfslib.errors import DfsError, Exported
from dfslib.wire import messages, routes, tar
from dfslib.wire.paths import encode_path

_FILES: Final = 1000
"""Files per request: enough to amortise the request, few enough that a retry is cheap."""
_PIECE_BYTES: Final = 1 << 20


def read_many(transport: Transport, paths: Iterable[RemotePath]) -> Iterator[tuple[RemotePath, bytes]]:
    """Yield each path with its content.

    Raises OSError for the first unreadable path, before yielding any file of the same request.
    """
    waiting = iter(paths)
    while some := list(islice(waiting, _FILES)):
        retries = transport.retries()
        while some:
            try:
                for data in _read(transport, [messages.BatchPart(_encoded(path)) for path in some]):
                    retries.progressed()
                    yield some.pop(0), data
            except NoAnswer as failure:
                if not retries.pause(str(failure)):
                    raise failure.as_os_error() from failure
            except Exported:  # files in exports have to be read one by one
                while some:
                    data = b"".join(RemoteContent(transport, some[0]).pieces())
                    yield some.pop(0), data
            except DfsError as refusal:
                if not refusal.retryable or not retries.pause(refusal.message):
                    raise os_error(refusal, refusal.path or None) from refusal


def read_unchanged(transport: Transport, files: Iterable[tuple[RemotePath, FileInfo]]) -> list[bytes]:
    """Return the content of the listed versions of these files, from one request without retries.

    The list ends at the first failure. Read the other files singly, which waits for servers and reports each error.
    """
    wanted = [messages.BatchPart(_encoded(path), etag=info.etag) for path, info in files]
    found: list[bytes] = []
    with suppress(NoAnswer, DfsError, OSError):
        found.extend(_read(transport, wanted, min(STALL_S, transport.timeout_s)))
    return found


def _encoded(path: RemotePath) -> str:
    return encode_path(remote_paths.to_bytes(path))


def _read(transport: Transport, wanted: list[messages.BatchPart], stall_s: float | None = None) -> Iterator[bytes]:
    """Request the files in one batch, without retries, and yield their contents. Raises NoAnswer or DfsError.

    `stall_s` is how long the datanode may stay silent, by default the transport's timeout.
    """
    server = transport.url
    url = server[:-1] + routes.BATCH
    found = transport.stream_with_token("POST", url, {}, may_repeat=True)
    data = read_all(found, url)
    if found.status_code != 307:
        raise error_of(found, data, url)
    url = urljoin(url, found.headers["Location"])
    answer = transport.stream("POST", url, {}, Body(messages.encode(messages.BatchBody(wanted))), stall_s)
    try:
        if answer.status_code != 200:
            raise error_of(answer, read_all(answer, url), url)
        archive: BinaryIO = io.BufferedReader(_Bytes(answer, url), _PIECE_BYTES)
        for _ in wanted:
            yield _next_file(archive, url)
    finally:
        answer.close()


class _Bytes(io.RawIOBase):
    """A response body as a raw stream. Read errors become NoAnswer."""

    def __init__(self, response: Response, url: str) -> None:
        self._response = response
        self._url = url

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = read_some(self._response, self._url, len(buffer))
        buffer[: len(data)] = data
        return len(data)


def _next_file(archive: BinaryIO, url: str) -> bytes:
    """Return the content of the archive's next file, skipping extension records such as long names."""
    while True:
        try:
            is_file, size = tar.size_after(_exactly(archive, tar.BLOCK, url))
        except tar.HeaderError as error:
            raise OSError(errno.EIO, f"{url} did not answer with an archive: {error}") from error
        filled = _exactly(archive, size + -size % tar.BLOCK, url)
        if is_file:
            return filled if len(filled) == size else filled[:size]


def _exactly(archive: BinaryIO, count: int, url: str) -> bytes:
    data = archive.read(count)
    if len(data) != count:
        raise NoAnswer(url, "the batch response ended early", never_sent=False, number=errno.ECONNRESET)
    return data
