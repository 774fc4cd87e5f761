"""Copies of trees within the cluster: one server-side copy for each file, no data moves but from and to exports."""

from __future__ import annotations

import errno
import functools
import os
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO, NamedTuple, cast

from dfslib.client import remote_paths
from dfslib.client.bodies import PIECE_BYTES, Body, Sent
from dfslib.client.file_objects import open_file
from dfslib.client.operations import AttributeChange, Operations, WriteOptions
from dfslib.client.parallel import Tally, run_all
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import FileInfo
from dfslib.client.transfers import TransferOptions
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


def copy_tree(
    operations: Operations,
    source: bytes,
    destination: bytes,
    options: TransferOptions,
) -> None:
    """Copy what is at `source`, a symbolic link as such, to exactly `destination`; directories are merged.

    A symbolic link below `destination` is not followed: a file takes its place, and a directory is refused.
    The list of what is to be copied is made before anything is, so that a tree copied into itself ends.
    Of `options` these count: `jobs`, `rate_bytes_s`, `on_file`, and `on_error`, whose exceptions are raised.
    """
    _Copy(operations, options).run(source, destination)


class _Item(NamedTuple):
    """`parent` is the place of the directory that it goes into, and None at the top, which the user has named."""

    origin: bytes
    place: bytes
    info: FileInfo
    parent: bytes | None


class _Copy:
    def __init__(self, operations: Operations, options: TransferOptions) -> None:
        self._operations = operations
        self._on_file = options.on_file
        self._on_error = options.on_error
        self._jobs = options.jobs
        self._tally = Tally(None, options.rate_bytes_s)
        self._was_there: dict[bytes | None, bool] = {None: False}
        """Has the directories that are ready to be filled, and says whether links may lie in them already."""

    def run(self, source: bytes, destination: bytes) -> None:
        try:
            check_not_inside(source, destination)
            items = self._scan(source, destination, self._operations.attributes(source, follow=False))
        except OSError as error:
            self._on_error(error)
            return
        files = []
        for item in items:
            if item.parent not in self._was_there:  # that has failed, and what is in its way may lead anywhere
                continue
            if item.info.is_dir:
                self._try(functools.partial(self._make_directory, item))
            elif item.info.is_symlink:
                self._try(functools.partial(self._copy_symlink, item.origin, item.place, item.info))
            else:
                files.append(functools.partial(self._try, functools.partial(self._copy_file, item)))
        run_all(files, self._jobs, self._tally)

    def _scan(self, source: bytes, destination: bytes, info: FileInfo) -> list[_Item]:
        items = []
        pending = [_Item(source, destination, info, None)]
        while pending:
            item = pending.pop()
            items.append(item)
            if not item.info.is_dir:
                continue
            try:
                for entry in self._operations.entries(item.origin):
                    origin, place = (remote_paths.join(path, entry.name) for path in (item.origin, item.place))
                    pending.append(_Item(origin, place, entry.info, item.place))
            except OSError as error:
                self._on_error(error)
        return items

    def _make_directory(self, item: _Item) -> None:
        try:
            self._operations.make_directory(item.place, mode=item.info.mode)
        except FileExistsError:
            if not self._operations.attributes(item.place, follow=item.parent is None).is_dir:
                raise
            self._was_there[item.place] = True
        else:
            self._was_there[item.place] = False

    def _copy_file(self, item: _Item) -> None:
        if self._was_there[item.parent]:
            with suppress(FileNotFoundError):  # nothing is in the way
                if self._operations.attributes(item.place, follow=False).is_symlink:
                    self._operations.delete(item.place)
        made = copy_file(self._operations, item.origin, item.place, self._tally.pace, item.info)
        self._on_file(os.fsdecode(item.origin), made.size)

    def _copy_symlink(self, origin: bytes, place: bytes, info: FileInfo) -> None:
        try:
            self._operations.symlink(info.target, place)
        except FileExistsError:
            present = self._operations.attributes(place, follow=False)
            if present.is_dir or self._leads_to(origin, present):
                raise
            self._operations.delete(place)
            self._operations.symlink(info.target, place)

    def _leads_to(self, link: bytes, file: FileInfo) -> bool:
        try:
            return self._operations.attributes(link).ino == file.ino
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                raise
            return False

    def _try(self, action: Callable[[], object]) -> None:
        try:
            action()
        except OSError as error:
            self._on_error(error)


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
