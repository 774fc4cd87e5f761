"""Uploads, copies and renames of single files. Within one cluster no data moves, except from and to exports."""

from __future__ import annotations

import errno
import os
import stat
from contextlib import suppress
from typing import BinaryIO, cast

from msgspec import structs

from dfslib.client import remote_paths, special_files
from dfslib.client.bodies import PIECE_BYTES, Body, Sent
from dfslib.client.file_objects import BinaryReader, open_file
from dfslib.client.holes import data_ranges, local_data_ranges, may_be_sparse
from dfslib.client.operations import AttributeChange, Operations, WriteOptions
from dfslib.client.parallel import Tally
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import FileInfo
from dfslib.model import FIRST_EXPORT_INODE


def copy_file(
    operations: Operations,
    source: RemotePath,
    destination: RemotePath,
    moved: Sent | None = None,
    info: FileInfo | None = None,
) -> FileInfo:
    """Copy a file within the cluster. The copy shares the source's blocks, unless either path is in an export.

    In that case the data is read and written, and `moved` is called with the size of each chunk. `info` is the source's
    attributes, if known.

    The namenode fetches a small exported file itself. A large one passes through this client, because the namenode
    would be silent until it finished: that looks like a hang, and cannot be rate-limited.
    """
    info = info or operations.attributes(source)
    is_exported = info.is_file and info.ino >= FIRST_EXPORT_INODE
    if not is_exported or info.size <= PIECE_BYTES:
        try:
            made = operations.copy(source, destination)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
        else:
            if is_exported and moved is not None:
                moved(made.size)
            return made
    return _read_and_write(operations, source, destination, info, moved)


def _read_and_write(
    operations: Operations, source: RemotePath, destination: RemotePath, info: FileInfo, moved: Sent | None
) -> FileInfo:
    """Copy a file by downloading and re-uploading its content.

    A new file gets the source's mode and owner; a replaced file keeps its own.
    """
    is_new = True
    with suppress(FileNotFoundError):
        operations.attributes(destination)
        is_new = False
    with open_file(operations, source, "rb") as file:
        body = Body(cast(BinaryIO, file), moved)
        made = operations.write(destination, body, WriteOptions(mode=info.mode if is_new else None, is_copied=True))
    if is_new and (made.uid, made.gid) != (info.uid, info.gid):
        with suppress(PermissionError):  # only root may chown, so the caller keeps the copy
            made = operations.set_attributes(destination, AttributeChange(uid=info.uid, gid=info.gid))
    return made


def copy_between(reader: Operations, source: str, writer: Operations, destination: str, tally: Tally) -> int:
    """Stream a file from one cluster to another without its holes, and return its size.

    The copy is private until the caller sets its attributes. Raises ContentChanged if the source changes meanwhile.
    """
    info = reader.attributes(source)
    ranges = list(data_ranges(reader.transport, source, info, 0)) if info.allocated < info.size else None
    with BinaryReader(reader, source, info.etag) as file:
        body = Body(cast(BinaryIO, file), lambda count: tally.add(count, source), info.size, ranges)
        writer.write(destination, body, WriteOptions(mode=0o600, is_copied=True))
    tally.skip(body.holes, source)
    return info.size


def rename(operations: Operations, source: RemotePath, destination: RemotePath, *, replace: bool) -> FileInfo:
    """Rename as mv(1) does: raise FileExistsError if a symbolic link would replace the file that it leads to."""
    link = operations.find(source, follow=False) if replace else None
    if link is not None and link.is_symlink:
        with suppress(PermissionError):
            target, present = operations.find(source), operations.find(destination, follow=False)
            if target is not None and present is not None and target.ino == present.ino:
                text = f"{os.fsdecode(remote_paths.given(source))} is a link to this file and would overwrite it"
                raise FileExistsError(errno.EEXIST, text, remote_paths.given(destination))
    return operations.rename(source, destination, replace=replace)


def check_not_inside(source: bytes, destination: bytes) -> None:
    """Raise OSError(EINVAL) if `destination` is `source` or lies inside it."""
    inside = remote_paths.absolute(destination).rstrip(b"/") + b"/"
    if inside.startswith(remote_paths.absolute(source).rstrip(b"/") + b"/"):
        raise into_itself(os.fsdecode(source), os.fsdecode(destination))


def into_itself(source: str, destination: str) -> OSError:
    return OSError(errno.EINVAL, "cannot copy a file or directory into or onto itself", source, None, destination)


def put_file(operations: Operations, local: str, remote: str, options: WriteOptions, tally: Tally) -> int:
    """Upload a local file, or the data read from a pipe or device, and return its size.

    Raises OSError, or Stopped if the transfer is cancelled.
    """
    with special_files.open_special(local, "rb") as source:
        found = os.fstat(source.fileno())
        is_regular = stat.S_ISREG(found.st_mode)
        # A pipe's mode and time say nothing about its content.
        options = (
            structs.replace(options, mtime_ns=found.st_mtime_ns) if is_regular else structs.replace(options, mode=None)
        )
        sent_bytes = 0

        def sent(count: int) -> None:
            nonlocal sent_bytes
            sent_bytes += count
            tally.add(count, local)

        if is_regular and not found.st_size:  # empty, or in /proc
            body = Body(source.read(), sent)
        elif is_regular and may_be_sparse(found) and not source.tell():
            ranges = list(local_data_ranges(source.fileno(), found.st_size))
            source.seek(0)
            body = Body(source, sent, found.st_size, ranges)
        else:
            body = Body(source, sent)
        operations.write(remote, body, options)
    if sent_bytes < found.st_size or not found.st_size:
        tally.skip(max(0, found.st_size - sent_bytes), local)
    return found.st_size
