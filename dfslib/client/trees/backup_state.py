"""The record of what the destination of `sync --snapshot` holds. It is kept there, so that it shares its fate.

The record is an extended attribute of the destination's top directory, which copies leave out. A disk without extended
attributes gets a file instead.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from typing import Annotated, Final

import msgspec

from dfslib.client.trees.local_side import LocalSide
from dfslib.client.trees.remote_side import RemoteSide
from dfslib.client.trees.sides import Side, is_directory
from dfslib.runtime.logins import config_folder
from dfslib.wire.trees import Metadata
from dfslib.wire.undecodable import UNDECODABLE

try:
    import fcntl
except ImportError:  # on Windows, only the record shows that another sync has run meanwhile
    fcntl = None  # type: ignore[assignment]

XATTR: Final = "user.dfs.sync"
FILE: Final = ".dfs-sync"
_BYTES_MAX: Final = 4096


class Held(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a directory in a snapshot.

    Ids repeat between clusters and after a restore of older metadata, but not together with the time. `ino` is the
    directory's inode number in the snapshot. `is_own` means that a sync to this destination created the snapshot.
    If `revision` has changed, a diff from the snapshot misses the files that were purged from it.
    """

    id: int
    created_ns: int
    ino: int
    is_own: bool
    revision: int


class State(msgspec.Struct, frozen=True):
    """What a destination holds.

    - `held`: the source's snapshots that were copied since the last complete run, including that run's.
    - `is_known`: each copied file is from one of these snapshots. False until older contents have been compared.
    - `is_complete`: the destination is a whole copy of the only snapshot in `held`.
    - `selection`, `options`: digests of the options that choose the files, and of the others that affect the result.
    - `top`: the inode number and mtime of a local destination after the last complete run.
    - `saved`: the snapshot that the last complete run left at a destination in DFS.
    - `run`: a random id of the run that wrote this record.
    """

    held: Annotated[tuple[Held, ...], msgspec.Meta(min_length=1)]
    is_known: bool
    is_complete: bool
    selection: str
    options: str
    run: str
    top: tuple[int, int] | None = None
    saved: Held | None = None


class StateStore:
    """Reads and writes the record of a destination. After either, `is_file` says whether it needs the file."""

    def __init__(self, side: Side) -> None:
        self._side = side
        self.is_file = isinstance(side, LocalSide) and not hasattr(os, "getxattr")

    def read(self) -> State | None:
        """Return the record, or None if it is missing or unusable."""
        try:
            return msgspec.json.decode(self._read(), type=State)
        except (FileNotFoundError, *UNDECODABLE):
            return None

    def _read(self) -> bytes:
        side = self._side
        if isinstance(side, RemoteSide):
            return side.operations.extended_attributes(side.top).get(XATTR, b"")
        if not self.is_file:
            try:
                return os.getxattr(side.top, XATTR)
            except OSError as error:
                if error.errno == errno.ENODATA:
                    return b""
                if error.errno != errno.ENOTSUP:
                    raise
                self.is_file = True
        with open(side.place(FILE), "rb", opener=_no_follow) as file:
            return file.read(_BYTES_MAX)

    def write(self, state: State) -> None:
        """Store the record durably. A file is overwritten in place, which keeps its directory's time."""
        side, data = self._side, msgspec.json.encode(state)
        top = side.status("", follow=True)
        if top is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), side.top)
        if not self.is_file:
            mode = None if top.st_mode & stat.S_IWUSR else stat.S_IMODE(top.st_mode)  # restored afterwards
            try:
                side.set_metadata("", Metadata(mode, xattrs={XATTR.encode(): data}))
            except OSError as error:
                if error.errno != errno.ENOTSUP or not isinstance(side, LocalSide):
                    raise
                self.is_file = True
        if self.is_file:
            with open(side.place(FILE), "wb", opener=_no_follow) as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
        side.make_durable("", top)


def mark_incomplete(destination: Side) -> None:
    """Record that a plain sync is about to change a local backup, so that the next backup compares all of it.

    A destination in DFS needs no mark, because its own snapshot shows what has changed.
    """
    if not isinstance(destination, LocalSide) or not is_directory(destination.status("", follow=True)):
        return
    store = StateStore(destination)
    with contextlib.suppress(PermissionError):  # another user's directory
        if (state := store.read()) is not None and state.is_complete:
            store.write(msgspec.structs.replace(state, is_complete=False))


@contextlib.contextmanager
def locked(destination: Side) -> Iterator[None]:
    """Exclude other backups from this machine to the same destination, which must exist. Raises BlockingIOError."""
    if fcntl is None or (descriptor := _open_lock(destination)) is None:
        yield
        return
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise BlockingIOError(errno.EAGAIN, "another sync is writing to it", destination.top) from None
        except OSError as error:  # NFS cannot lock a directory; the record still shows a concurrent run
            if error.errno not in (errno.EBADF, errno.ENOLCK, errno.ENOTSUP):
                raise
        yield
    finally:
        os.close(descriptor)


def _open_lock(destination: Side) -> int | None:
    """Open the file to lock. Return None if the user has no folder for it, as in some containers."""
    if not isinstance(destination, RemoteSide):
        return os.open(destination.top, os.O_RDONLY)
    place = os.fsencode(f"{sorted(destination.operations.transport.urls)} {destination.top.strip('/')}")
    folder = config_folder() / "locks"
    try:
        folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
        return os.open(folder / hashlib.sha256(place).hexdigest()[:32], os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EROFS, errno.ENOENT, errno.ENOTDIR):
            raise
        return None


def _no_follow(path: str, flags: int) -> int:
    return os.open(path, flags | getattr(os, "O_NOFOLLOW", 0), 0o600)
