"""The local file of a download: written as `.NAME.dfs-part`, then renamed into place. No network I/O.

A large part file left by a crash or failure is resumed if the ETag stored next to it shows the same version.
"""
# Names are any bytes and are kept exactly as given; Path rewrites them.
# ruff: noqa: PTH104, PTH108, PTH116, PTH118

from __future__ import annotations

import contextlib
import hashlib
import os
import secrets
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from dfslib.model import NAME_MAX

try:
    import fcntl
except ImportError:  # Windows has no flock, so each process uses a part file of its own
    fcntl = None  # type: ignore[assignment]

RESUME_FROM_BYTES: Final = 4 << 20
"""Smaller files are not resumed: downloading them again is cheaper than the bookkeeping."""
_SUFFIXES: Final = (".dfs-part", ".dfs-etag")


def part_name(name: bytes, suffix: bytes = b".dfs-part") -> bytes:
    """Return the name of a download's temporary file, `.NAME.dfs-part`.

    A name that would be too long is shortened and made unique with its hash.
    """
    whole = b"." + name + suffix
    if len(whole) <= NAME_MAX:
        return whole
    return b"." + name[:150] + hashlib.sha256(name).hexdigest()[:32].encode() + suffix


def part_names(name: str) -> tuple[str, ...]:
    """Return the names of the temporary files that a download to `name` may create."""
    return tuple(os.fsdecode(part_name(os.fsencode(name), os.fsencode(suffix))) for suffix in _SUFFIXES)


def is_part_name(name: str) -> bool:
    return name.endswith(_SUFFIXES) and name.startswith(".")


def own_part(folder: bytes) -> bytes:
    """Return a unique path in `folder` for a temporary file.

    The path is chosen before the file is created, so that the caller can always clean up.
    """
    return os.path.join(folder, part_name(secrets.token_hex(8).encode()))


def create_part(path: bytes) -> int:
    """Create a new file with mode 0600 and return its descriptor. Raises OSError."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), 0o600)


@contextlib.contextmanager
def naming(path: str | bytes) -> Iterator[None]:
    """Set the file name of an OSError raised in the `with` block to `path`, the download's destination.

    The user would not recognise the name of the temporary file. Network errors, and errors with a custom message and no
    file name, are left unchanged.
    """
    try:
        yield
    except ConnectionError:
        raise
    except OSError as error:
        if error.filename is not None or error.strerror == os.strerror(error.errno or 0):
            error.filename, error.filename2 = os.fsdecode(path), None
        raise


class PartFile:
    """The temporary file of a download to `path`. It is locked while it is open.

    If another process holds the lock, or the name belongs to a user's file (`is_part_taken`), a uniquely named file is
    used instead, and the download cannot be resumed.
    `offset` is the number of bytes of version `etag` that are already present.
    """

    def __init__(self, path: str, size: int, etag: str, *, is_part_taken: bool = False) -> None:
        folder, name = os.path.split(os.fsencode(path))
        self._path = os.fsencode(path)
        self._part = os.path.join(folder, part_name(name))
        self._tag: bytes | None = None
        with naming(self._path):
            self._descriptor = None if is_part_taken else self._lock_part()
            if self._descriptor is None:
                self._part = own_part(folder)
                self._descriptor = create_part(self._part)
            elif size >= RESUME_FROM_BYTES and etag:
                self._tag = os.path.join(folder, part_name(name, b".dfs-etag"))
            self.offset = self._resume(size, etag)
            os.ftruncate(self._descriptor, self.offset)
            os.lseek(self._descriptor, self.offset, os.SEEK_SET)

    @property
    def resumable(self) -> bool:
        """Whether an interrupted download can later be resumed from this temporary file."""
        return self._tag is not None

    def write(self, piece: bytes) -> None:
        view = memoryview(piece)
        with naming(self._path):
            while view:
                view = view[os.write(self._fd, view) :]

    def skip_to(self, offset: int) -> None:
        """Extend the temporary file with a hole up to `offset`, and continue writing there."""
        with naming(self._path):
            os.ftruncate(self._fd, offset)
            os.lseek(self._fd, offset, os.SEEK_SET)

    def restart(self) -> None:
        """Restart the download from byte 0 after the remote file changed: discard the data and the stored ETag."""
        self._forget_tag()
        self._tag = None
        os.ftruncate(self._fd, 0)
        os.lseek(self._fd, 0, os.SEEK_SET)
        self.offset = 0

    def finish(self, set_metadata: Callable[[int], object]) -> None:
        """Complete the download: call `set_metadata` with the file's descriptor, then rename the file into place."""
        with naming(self._path):
            set_metadata(self._fd)
            os.rename(self._part, self._path)
        self._forget_tag()
        self.close()

    def remove(self) -> None:
        """Delete and close the download's temporary file."""
        self.unlink()
        self.close()

    def unlink(self) -> None:
        """Delete the download's temporary file without closing it. Safe while another thread is writing to it."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._part)
        self._forget_tag()

    def close(self) -> None:
        """Close and unlock the download's temporary file, leaving it on disk."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    @property
    def _fd(self) -> int:
        if self._descriptor is None:
            raise ValueError("I/O operation on closed file")
        return self._descriptor

    def _lock_part(self) -> int | None:
        """Open and lock the download's temporary file. Return its descriptor, or None if another process holds it."""
        if fcntl is None:
            return None
        while True:
            descriptor = os.open(self._part, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                opened = os.fstat(descriptor)
                present = os.stat(self._part, follow_symlinks=False)
            except BlockingIOError:
                os.close(descriptor)
                return None
            except FileNotFoundError:  # the previous holder has just renamed it
                os.close(descriptor)
                continue
            except BaseException:
                os.close(descriptor)
                raise
            if (opened.st_dev, opened.st_ino) == (present.st_dev, present.st_ino) and stat.S_ISREG(opened.st_mode):
                return descriptor
            os.close(descriptor)

    def _resume(self, size: int, etag: str) -> int:
        if self._tag is None:
            return 0
        tag = Path(os.fsdecode(self._tag))
        if not tag.is_symlink() and tag.is_file() and tag.read_text("ascii", "replace") == etag:
            return min(os.fstat(self._fd).st_size, size)
        os.ftruncate(self._fd, 0)  # first, so that the new ETag never describes old data
        tag.unlink(missing_ok=True)
        tag.write_text(etag, "ascii")
        return 0

    def _forget_tag(self) -> None:
        if self._tag is not None:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._tag)
