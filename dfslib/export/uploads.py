"""Whole-file uploads to an export: `PUT /exports/INO/PATH`, forwarded by the namenode.

The data goes to a temporary file in the target directory, which is synced and then renamed, so readers see either the
old or the new content.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web
from crc32c import crc32c

from dfslib.errors import IncompleteBody, InvalidArgument, IsADirectory
from dfslib.export.changes import Changes, require_size
from dfslib.export.folder import Folder, disk_errors
from dfslib.export.services import Export, Services, Uploads
from dfslib.model import Attr, FileType, User, format_etag
from dfslib.runtime.beneath import open_beneath
from dfslib.security.modes import WRITE, require
from dfslib.transfer.body import pieces
from dfslib.transfer.whole_files import in_thread
from dfslib.wire import exports as wire
from dfslib.wire.conditions import NO_CONDITIONS, Conditions, Selected, parse_conditions

_STALL_S: Final = 60.0
_COPIED_BYTES: Final = 1 << 20
_MODE: Final = 0o644


class UploadOptions(NamedTuple):
    """Options of an upload. None keeps the existing file's value, or uses the default for a new file."""

    append: bool = False
    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    mtime_ns: int | None = None


def parse_options(query: dict[str, bytes]) -> UploadOptions:
    """Parse the upload options from a query. Raises InvalidArgument."""
    try:
        numbers = {name: int(query[name]) for name in ("mode", "uid", "gid", "mtime_ns") if name in query}
    except ValueError:
        raise InvalidArgument("invalid upload: mode, uid, gid and mtime_ns must be integers") from None
    return UploadOptions("append" in query, **numbers)


async def receive(
    request: web.Request,
    services: Services,
    export: Export,
    path: bytes,
    user: User | None,
    options: UploadOptions,
    name: str,
) -> web.Response:
    """Store the request body at `path`; respond with 201 if the file is new. `name` is the request ID for retries."""
    changes, conditions = export.require_changes(), parse_conditions(request.headers)
    upload = _Upload(export.folder, changes, path, user, services.new_name(), services.uploads)
    try:
        # Create the temporary file first, so that errors are reported before the body is sent.
        await in_thread(services.pool, partial(upload.write, b""))
        checksum = 0
        async for piece in pieces(request, _STALL_S):
            checksum = crc32c(piece, checksum)
            await in_thread(services.pool, partial(upload.write, piece))

        async def end() -> tuple[Attr, bool]:
            return await in_thread(services.pool, partial(upload.end, options, conditions))

        attr, created = await services.deduplicator.run(export.name_of(name and f"{name} {checksum}", user), end)
    finally:
        await in_thread(services.pool, upload.close)
    return web.Response(
        status=201 if created else 200, body=wire.encode(wire.Found(attr)), content_type="application/msgpack"
    )


class _Upload:
    """One upload: call `write`, then `end`, and always `close`. Each blocks on disk I/O."""

    def __init__(
        self, folder: Folder, changes: Changes, path: bytes, user: User | None, part: str, uploads: Uploads
    ) -> None:
        """Prepare an upload to `path`. `part` is a unique name for the temporary file, created at the first write."""
        self._uploads = uploads
        self._folder, self._changes, self._path, self._user = folder, changes, path, user
        self._part = f".{part}.dfs-part".encode()
        self._places = ExitStack()
        self._directory = self._file = -1
        self._name = b""
        self._lock = uploads.executor.lock()
        """Serializes the steps, because a thread keeps running after its request is cancelled."""
        self._is_closed = False

    @contextmanager
    def _open(self) -> Iterator[None]:
        with self._lock:
            if self._is_closed:
                raise IncompleteBody("the upload was cancelled")
            if self._file < 0:
                path = self._folder.followed(self._path, self._user)
                self._directory, self._name = self._places.enter_context(self._changes.place(path, self._user))
                flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
                with disk_errors():
                    self._file = os.open(self._part, flags, 0o600, dir_fd=self._directory)
            yield

    def write(self, data: bytes) -> None:
        with self._open(), disk_errors():
            _write_all(self._file, data)

    def end(self, options: UploadOptions, conditions: Conditions) -> tuple[Attr, bool]:
        """Publish the upload. Return the file's attributes and whether it is new."""
        with self._open():
            return self._end(options, conditions)

    def _end(self, options: UploadOptions, conditions: Conditions) -> tuple[Attr, bool]:
        present = self._present()
        if present is not None:
            if present.is_dir:
                raise IsADirectory
            if present.type is not FileType.FILE:
                raise InvalidArgument("cannot upload: the target exists and is not a regular file")
            require(self._user, present, WRITE)
        conditions.require(_selected(present))
        if options.append and present is not None:
            return self._append(conditions), False
        owner = (0, 0) if present is None else (present.uid, present.gid)
        owner = (owner[0] if options.uid is None else options.uid, owner[1] if options.gid is None else options.gid)
        # Replacing only the content keeps the file's owner and group.
        is_content = present is not None and (options.mode, options.uid, options.gid) == (None, None, None)
        mode = (_MODE if present is None else present.mode) if options.mode is None else options.mode
        if is_content:
            self._changes.finish(None, self._file, mode, owner, None)
        else:
            self._changes.finish(self._directory, self._file, mode, owner, self._user)
        with disk_errors():
            if options.mtime_ns is not None:
                os.utime(self._file, ns=(options.mtime_ns, options.mtime_ns))
            self._uploads.disk.sync_file(self._file)
        with self._uploads.publishing, disk_errors():
            if conditions != NO_CONDITIONS:  # another upload may have finished meanwhile
                conditions.require(_selected(self._present()))
            if conditions.if_none_match is not None:  # link never replaces a file created meanwhile
                os.link(self._part, self._name, src_dir_fd=self._directory, dst_dir_fd=self._directory)
            else:
                os.rename(self._part, self._name, src_dir_fd=self._directory, dst_dir_fd=self._directory)
            return self._folder.attr_at(self._directory, self._name), present is None

    def _present(self) -> Attr | None:
        with disk_errors(), suppress(FileNotFoundError):
            return self._folder.attr_at(self._directory, self._name)
        return None

    def _append(self, conditions: Conditions) -> Attr:
        with self._uploads.appending, disk_errors():
            conditions.require(_selected(self._present()))
            # O_NONBLOCK: if the file was replaced by a FIFO, opening it would block all appends.
            flags = os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
            file = open_beneath(self._directory, self._name, flags)
            try:
                size = os.fstat(file).st_size
                require_size(size + os.fstat(self._file).st_size)
                self._changes.drop_privileges(file)
                at = 0
                try:
                    while data := os.pread(self._file, _COPIED_BYTES, at):
                        at += os.write(file, data)
                    self._uploads.disk.sync_file(file)
                except OSError:  # on a full disk, for example: undo the append, unless others have appended since
                    if os.fstat(file).st_size == size + at:
                        os.truncate(file, size)
                    raise
                return self._folder.attr_of(file)
            finally:
                os.close(file)

    def close(self) -> None:
        """Close the upload and remove its temporary file, if it still exists."""
        with self._lock, self._places, disk_errors():
            self._is_closed = True
            if self._file >= 0:
                os.close(self._file)
                with suppress(FileNotFoundError):
                    os.unlink(self._part, dir_fd=self._directory)


def _selected(present: Attr | None) -> Selected | None:
    return None if present is None else Selected(format_etag(present), present.mtime_ns)


def _write_all(file: int, data: bytes) -> None:
    left = memoryview(data)
    while left:
        left = left[os.write(file, left) :]
