"""Download and upload metadata backups. A local backup file is either complete, verified and durable, or absent."""
# Names are kept exactly as given; Path rewrites them.
# ruff: noqa: PTH105, PTH108, PTH112, PTH120

from __future__ import annotations

import base64
import errno
import hashlib
import os
import tempfile
from collections.abc import Callable
from typing import BinaryIO, Final, TypeVar

from dfslib.client import special_files
from dfslib.client.bodies import LocalFile
from dfslib.client.parallel import Progress
from dfslib.client.part_files import create_part, naming, own_part
from dfslib.client.results import BackupInfo
from dfslib.client.special_files import write_all
from dfslib.client.transport import (
    LONG_ANSWER_S,
    HttpRequest,
    NoAnswer,
    Transport,
    error_of,
    read_all,
    read_some,
)
from dfslib.runtime.system import DISK
from dfslib.wire import messages, routes

T = TypeVar("T")

_PIECE_BYTES: Final = 1 << 20


def save(transport: Transport, target: LocalFile, progress: Progress | None, *, force: bool) -> BackupInfo:
    """Download a new metadata backup to `target`. Implements `Administration.backup`."""
    name = os.fspath(target) if isinstance(target, (str, os.PathLike)) else None
    return save_privately(target, lambda file: _fetch(transport, file, name, progress), force=force)


def save_privately(target: LocalFile, fetch: Callable[[BinaryIO], T], *, force: bool) -> T:
    """Have `fetch` fill a file that only its owner can read, and put that at `target` once it is complete."""
    if not isinstance(target, (str, os.PathLike)):
        return _save_to_stream(target, fetch)
    name = os.fspath(target)
    place = special_files.resolved(name)
    if special_files.is_special(place):
        with special_files.open_special(place, "wb") as special:
            return _save_to_stream(special, fetch)
    with naming(name):
        _require_free(place, force)
    folder = os.path.dirname(place) or "."
    part = own_part(os.fsencode(folder))
    try:
        with naming(name), open(create_part(part), "w+b") as file:  # noqa: PTH123
            found = fetch(file)
            file.flush()
            os.fsync(file.fileno())
            _require_free(place, force)
            os.replace(part, place)
    except BaseException:
        if os.path.lexists(part):
            os.unlink(part)
        raise
    DISK.sync_directory(folder)
    return found


def _save_to_stream(sink: BinaryIO, fetch: Callable[[BinaryIO], T]) -> T:
    """Write a download to a stream. It is verified in a temporary file first, since a pipe cannot be rewound."""
    with tempfile.TemporaryFile() as file:
        found = fetch(file)
        file.seek(0)
        while piece := file.read(_PIECE_BYTES):
            write_all(sink, piece)
        sink.flush()
    return found


def _require_free(place: str, force: bool) -> None:
    if os.path.isdir(place):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), place)
    if not force and os.path.lexists(place):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), place)


def _fetch(transport: Transport, file: BinaryIO, name: str | None, progress: Progress | None) -> BackupInfo:
    """Download a backup into an empty file, restarting from the beginning after a failure."""
    request = HttpRequest("GET", routes.CLUSTER_BACKUP, server_message=True)
    return transport.retrying(request, lambda server: _fetch_once(transport, server, file, name or "-", progress))


def _fetch_once(transport: Transport, server: str, file: BinaryIO, name: str, progress: Progress | None) -> BackupInfo:
    """Make one attempt to download a metadata backup into `file`.

    Raises DfsError, or NoAnswer if the transfer fails or the size or digest is wrong.
    """
    file.seek(0)
    file.truncate()
    url = server[:-1] + routes.CLUSTER_BACKUP
    response = transport.stream_with_token("GET", url, {}, answer_timeout_s=LONG_ANSWER_S)
    try:
        if response.status_code >= 400:
            raise error_of(response, read_all(response, url), url)
        about = messages.decode(response.headers.get(routes.HEADER_BACKUP, "").encode(), BackupInfo)
        digest, size = hashlib.sha256(), 0
        while piece := read_some(response, url, _PIECE_BYTES):
            file.write(piece)
            digest.update(piece)
            size += len(piece)
            if progress is not None:
                progress(size, about.bytes, name)
        received = f"sha-256=:{base64.b64encode(digest.digest()).decode()}:"
        if size != about.bytes or received != response.headers.get(routes.HEADER_DIGEST):
            raise NoAnswer(url, "the backup was corrupted in transit", never_sent=False, number=errno.EBADMSG)
        return about
    finally:
        response.close()
