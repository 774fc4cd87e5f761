"""The settings of a mount's core."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from dfslib.runtime.shown_token import TokenSource
from dfslib.vfs.cache.inodes import DEFAULT_NAMES


class Options(NamedTuple):
    cache_bytes: int = 256 << 20
    """Memory for cached blocks and buffered writes. Writes may use up to half of it."""
    timeout_s: float = 30.0
    """How long a call waits for an unreachable namenode or datanode."""
    names: int = DEFAULT_NAMES
    """The limit on cached names and inodes."""
    token: TokenSource | None = None
    local_folders: tuple[Path, ...] = ()
    """The folders that hold the sockets of this host's datanodes (runtime/local_sockets.py)."""
    unchanging: bool = False
    """The mount is read-only, and no client changes a file that is open here (mount/shortcircuit/passthrough.py)."""
    completes: bool = False
    """Enables metadata write-back in leased directories (writeback/metadata.py)."""
    notes_accesses: bool = True
    """Reading a file updates its access time."""
    stable_cookies: bool = False
    """Directory offsets are valid on every handle, as NFS servers need (cache/stable_cookies.py)."""
    on_session: Callable[[str, str], None] = lambda session, token: None
    """Called with the session id and the token after each connect (mount/process/watchdog.py)."""
