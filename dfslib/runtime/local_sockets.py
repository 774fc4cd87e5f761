"""The directory of Unix sockets, named by datanode id, through which mounts reach the datanodes on their host.

Anyone who can enter the directory may connect. A mount trusts a listener that runs as root or as its own user. It also
trusts the directory's owner if no other user could have created the socket or the directory.
"""

from __future__ import annotations

import contextlib
import os
import socket
import stat
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from dfslib.config import NO_SOCKET, load

_SYSTEM_FOLDER: Final = Path("/run/dfs")
_DOCKER_FOLDER: Final = Path("/var/lib/docker/volumes/dfs-local/_data")
"""The host's path to the `dfs-local` volume of docker-compose.yml."""
_SETTING: Final = "DFS_LOCAL_SOCKET"
_CREDENTIALS: Final = struct.Struct("=iII")
"""pid, uid, gid: unix(7), SO_PEERCRED"""
_WRITTEN_BY_OTHERS: Final = stat.S_IWGRP | stat.S_IWOTH


def folder_of_datanode(env: Mapping[str, str]) -> Path | None:
    """Return the directory for a datanode's socket, or None if it should have none. Raises ConfigError."""
    chosen: str | None = load(env, _SETTING)[_SETTING]
    if chosen is not None:
        return None if chosen == NO_SOCKET else Path(chosen)
    return _SYSTEM_FOLDER if os.geteuid() == 0 else _user_folder(env)


def folders_of_mount(env: Mapping[str, str]) -> tuple[Path, ...]:
    """Return the directories in which a mount looks for datanodes. Raises ConfigError."""
    chosen: str | None = load(env, _SETTING)[_SETTING]
    if chosen is not None:
        return () if chosen == NO_SOCKET else (Path(chosen).absolute(),)
    own = _DOCKER_FOLDER if os.geteuid() == 0 else _user_folder(env)
    return (_SYSTEM_FOLDER, own) if own is not None else (_SYSTEM_FOLDER,)


def _user_folder(env: Mapping[str, str]) -> Path | None:
    return Path(env["XDG_RUNTIME_DIR"]) / "dfs" if env.get("XDG_RUNTIME_DIR") else None


@contextlib.contextmanager
def listening(folder: Path, name: str) -> Iterator[socket.socket]:
    """Listen on a socket `name` in `folder` during the block, open to anyone who can reach it. Raises OSError."""
    with contextlib.suppress(FileExistsError):
        folder.mkdir()
        folder.chmod(0o755)
    with short_path(folder) as inside, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        path = inside / name
        path.unlink(missing_ok=True)  # left by a killed process
        listener.bind(str(path))
        path.chmod(0o666)
        own = path.stat().st_ino
        listener.listen()
        listener.setblocking(False)
        try:
            yield listener
        finally:
            with contextlib.suppress(OSError):
                if path.stat().st_ino == own:  # otherwise a newer process has replaced it
                    path.unlink()


def names(folder: Path) -> list[str]:
    """Return the names of the sockets in a directory, including stale ones."""
    try:
        return [path.name for path in folder.iterdir()]
    except OSError:
        return []


def connect(folder: Path, name: str) -> socket.socket:
    """Connect to a datanode's socket. Raises OSError if nothing listens or the listener's user is not trusted."""
    with short_path(folder) as inside, contextlib.ExitStack() as undo:
        connection = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        connection.setblocking(False)
        connection.connect(str(inside / name))
        user = peer_user(connection)
        if user not in (0, os.geteuid()) and user != _sole_owner(folder):
            raise PermissionError(f"{folder / name} belongs to the untrusted user {user}")
        undo.pop_all()
        return connection


def peer_user(connection: socket.socket) -> int:
    """Return the uid that the peer had when the connection was made."""
    data = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(data)[1])


def _sole_owner(folder: Path) -> int | None:
    """Return the directory's owner, or None if other users can write to it or to an ancestor."""
    folder = folder.resolve()
    if any(one.stat().st_mode & _WRITTEN_BY_OTHERS for one in (folder, *folder.parents)):
        return None
    return folder.stat().st_uid


@contextlib.contextmanager
def short_path(folder: Path) -> Iterator[Path]:
    """Yield a short path to the directory, because a socket's path is limited to 107 bytes."""
    descriptor = os.open(folder, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield Path(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)
