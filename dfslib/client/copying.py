"""Copies of single files within the cluster. No data moves, except from and to exports."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from typing import BinaryIO, cast

from dfslib.client import remote_paths
from dfslib.client.bodies import PIECE_BYTES, Body, Sent
from dfslib.client.file_objects import open_file
from dfslib.client.operations import AttributeChange, Operations, WriteOptions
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
    """Have `destination` be a file with the content of `source`: on the same blocks, or where one of the two lies on
    the disk of another machine, read and written. `moved` is called with the sizes of such pieces. `info`: of the
    source, where it is known.

    The namenode fetches a short file of an export itself. A long one goes through here: the namenode would be silent
    until it has all of it, and nobody could tell that from one that hangs, or hold it to a rate.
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
    """As with the namenode's copies, a new file gets mode and owner of the source, and one that was there keeps its."""
    is_new = True
    with suppress(FileNotFoundError):
        operations.attributes(destination)
        is_new = False
    with open_file(operations, source, "rb") as file:
        body = Body(cast(BinaryIO, file), moved)
        made = operations.write(destination, body, WriteOptions(mode=info.mode if is_new else None))
    if is_new and (made.uid, made.gid) != (info.uid, info.gid):
        with suppress(PermissionError):  # only root gives files away: the copy stays the caller's
            made = operations.set_attributes(destination, AttributeChange(uid=info.uid, gid=info.gid))
    return made


def check_not_inside(source: bytes, destination: bytes) -> None:
    """Raises OSError where a tree would be copied into itself."""
    inside = remote_paths.absolute(destination).rstrip(b"/") + b"/"
    if inside.startswith(remote_paths.absolute(source).rstrip(b"/") + b"/"):
        raise OSError(
            errno.EINVAL,
            "cannot copy it into or onto itself",
            os.fsdecode(source),
            None,
            os.fsdecode(destination),
        )
