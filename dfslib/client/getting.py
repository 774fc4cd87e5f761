"""Files and trees of DFS onto local disks: directories first, then files in parallel, then the directories'
modes and times.

Nothing is written outside of the destination: names from the server must be single components, and a
symbolic link inside the destination is never followed. Where a tree goes is decided by the caller.
"""
# Names are any bytes and are kept exactly as given; Path rewrites them.
# ruff: noqa: PTH101, PTH102, PTH108, PTH112, PTH114, PTH115, PTH118, PTH211

from __future__ import annotations

import errno
import functools
import os
import stat
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from dfslib.client import remote_paths, special_files
from dfslib.client.content import ContentChanged, RemoteContent
from dfslib.client.entry import Entry
from dfslib.client.operations import Operations
from dfslib.client.parallel import Tally, run_all
from dfslib.client.part_files import PartFile
from dfslib.client.results import FileInfo
from dfslib.client.transfers import TransferOptions, is_a_directory, not_copied

_RESTARTS_MAX: Final = 10
"""A file that is replaced faster than it can be read is given up after this many attempts."""


class _File(msgspec.Struct, frozen=True):
    remote: bytes
    local: str
    info: FileInfo


class _Directory(msgspec.Struct, frozen=True):
    local: str
    info: FileInfo


class Downloader:
    """One download. `run` may be called once."""

    def __init__(self, operations: Operations, options: TransferOptions) -> None:
        self._operations = operations
        self._options = options
        self._tally = Tally(options.progress, options.rate_bytes_s)
        self._files: list[_File] = []
        self._directories: list[_Directory] = []
        self._parts: set[PartFile] = set()
        self._given: dict[str, str] = {}
        """What the user called a place, by the name that it has without links."""
        self._left_out = 0
        self._opening = 0
        """Parts that may be on the disk, and are not in `_parts` yet."""
        self._lock = threading.Condition()

    def run(self, pairs: Sequence[tuple[bytes, str]]) -> int:
        """Download each (remote path, exact local path). Returns how many files were left out because they are equal.
        Raises what `on_error` raises.

        On an interruption (KeyboardInterrupt, or an `on_error` that raises) parts are removed.
        """
        return self._finish(functools.partial(self._scan_source, *pair) for pair in pairs)

    def fetch(self, found: Sequence[tuple[bytes, str, FileInfo]]) -> int:
        """As `run`, for files and symbolic links whose attributes are known already."""
        return self._finish(functools.partial(self._scan, *item) for item in found)

    def _finish(self, scans: Iterable[Callable[[], None]]) -> int:
        try:
            for scan in scans:
                scan()
            run_all((functools.partial(self._get_file, item) for item in self._files), self._options.jobs, self._tally)
        except BaseException:
            with self._lock:
                self._lock.wait_for(lambda: not self._opening)
                left = list(self._parts)
            for part in left:
                part.unlink()
            raise
        for directory in reversed(self._directories):
            try:
                os.chmod(directory.local, directory.info.mode & 0o1777)
                os.utime(directory.local, ns=(directory.info.mtime_ns, directory.info.mtime_ns))
            except OSError as error:
                self._report(error)
        return self._left_out

    def _report(self, error: OSError) -> None:
        """By the names that the user gave."""
        if isinstance(error.filename, str):
            error.filename = self._given.get(error.filename, error.filename)
        self._options.on_error(error)

    def _scan_source(self, remote: bytes, local: str) -> None:
        try:
            place = special_files.resolved(local)  # named by the user, so links are followed
            special = special_files.is_special(place)
            self._given[place] = local
            follow = self._options.follow_sources or not self._options.recursive or special
            info = self._operations.attributes(remote, follow=follow)
            if info.is_dir and not self._options.recursive:
                raise is_a_directory(os.fsdecode(remote))
            if info.is_dir and special:
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), local)
            if not info.is_symlink:
                local = place
        except OSError as error:
            self._report(error)
            return
        self._scan(remote, local, info)

    def _scan(self, remote: bytes, local: str, info: FileInfo) -> None:
        pending = [(remote, local, info)]
        while pending:
            item = pending.pop()
            try:
                if item[2].is_dir:
                    pending += reversed(self._scan_directory(*item))
                else:
                    self._take(*item)
            except OSError as error:
                self._report(error)

    def _scan_directory(self, remote: bytes, local: str, info: FileInfo) -> list[tuple[bytes, str, FileInfo]]:
        try:
            os.mkdir(local, 0o700)
        except FileExistsError:
            if not stat.S_ISDIR(os.lstat(local).st_mode):
                raise
        self._directories.append(_Directory(local, info))
        inside = []
        for entry in self._operations.entries(remote):
            try:
                _check_name(entry)
            except OSError as error:
                self._report(error)
                continue
            inside.append((remote_paths.join(remote, entry.name), os.path.join(local, entry.name), entry.info))
        return inside

    def _take(self, remote: bytes, local: str, info: FileInfo) -> None:
        if info.is_symlink:
            _make_symlink(info.target, local)
        elif not info.is_file:
            raise not_copied(info.type, os.fsdecode(remote))
        else:
            try:
                present = None if special_files.is_special(local) else os.lstat(local)
            except FileNotFoundError:
                present = None
            if present is not None and stat.S_ISDIR(present.st_mode):
                raise is_a_directory(local)
            if self._options.skip_equal and present is not None and _equal(present, info):
                if stat.S_IMODE(present.st_mode) != info.mode & 0o1777:
                    os.chmod(local, info.mode & 0o1777)
                self._left_out += 1
                return
            self._tally.expect(info.size)
            self._files.append(_File(remote, local, info))

    def _get_file(self, item: _File) -> None:
        try:
            if special_files.is_special(item.local):
                self._write_into(item)
            else:
                self._replace(item)
            self._options.on_file(os.fsdecode(item.remote), item.info.size)
        except OSError as error:
            self._tally.check()  # what an interruption broke is no failure of its own
            self._report(error)

    def _open_part(self, item: _File) -> PartFile:
        """One that an interruption finds, however slow the disk is. Raises OSError, Stopped."""
        with self._lock:
            self._tally.check()
            self._opening += 1
        try:
            part = PartFile(item.local, item.info.size, item.info.etag)
            with self._lock:
                self._parts.add(part)
            return part
        finally:
            with self._lock:
                self._opening -= 1
                self._lock.notify()

    def _replace(self, item: _File) -> None:
        part = self._open_part(item)
        try:
            info = self._fill(part, item)
            part.finish(info.mode, info.mtime_ns)
        except OSError:
            if part.resumable:
                part.close()
            else:
                part.remove()
            raise
        except BaseException:
            part.remove()
            raise
        finally:
            with self._lock:
                self._parts.discard(part)

    def _fill(self, part: PartFile, item: _File) -> FileInfo:
        """Have the whole content in `part`; the attributes are those of the content that it became."""
        info, filename = item.info, item.local
        for _ in range(_RESTARTS_MAX):
            done = part.offset
            self._tally.add(done, filename)
            try:
                if info.size > done:
                    for piece in RemoteContent(self._operations.transport, item.remote, info.etag).pieces(done):
                        part.write(piece)
                        done += len(piece)
                        self._tally.add(len(piece), filename)
                if done != info.size:
                    raise OSError(errno.EIO, f"{done} bytes came where {info.size} were announced", filename)
                return info
            except ContentChanged:
                part.restart()
                size = info.size
                info = self._operations.attributes(item.remote)
                self._tally.expect(info.size - size)
                self._tally.add(-done, filename)
        raise ContentChanged(os.fsdecode(item.remote))

    def _write_into(self, item: _File) -> None:
        with special_files.open_special(item.local, "wb") as sink:
            for piece in RemoteContent(self._operations.transport, item.remote, item.info.etag).pieces():
                try:
                    special_files.write_all(sink, piece)
                except OSError as error:
                    error.filename = item.local
                    raise
                self._tally.add(len(piece), item.local)


def _check_name(entry: Entry) -> None:
    try:
        remote_paths.check_local_name(os.fsencode(entry.name))
    except ValueError as error:
        raise OSError(errno.EINVAL, f"not copied, {error}", entry.name) from error


def _make_symlink(target: str, local: str) -> None:
    try:
        os.symlink(target, local)
    except FileExistsError:
        if special_files.is_special(local) or (os.path.isdir(local) and not os.path.islink(local)):
            raise
        if os.path.islink(local) and os.readlink(local) == target:
            return
        os.unlink(local)
        os.symlink(target, local)


def _equal(local: os.stat_result, remote: FileInfo) -> bool:
    return stat.S_ISREG(local.st_mode) and local.st_size == remote.size and local.st_mtime_ns == remote.mtime_ns
