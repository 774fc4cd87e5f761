"""What a mount is told about how it is to work."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from dfslib.runtime.shown_token import TokenSource
from dfslib.vfs.cache.tree import DEFAULT_NAMES


class Options(NamedTuple):
    """`cache_bytes`: memory for what is to be written, up to half of it, and for what was read. `timeout_s`: how long a
    call waits for a namenode or datanodes that are away. `names`: so many are remembered past the kernel. `token`: see
    ShownToken. `local_folders`: where datanodes of this host have their sockets (runtime/local_sockets.py).
    `unchanging`: nothing is written, and nobody changes a file that is open here: see
    mount/shortcircuit/passthrough.py. `completes`: see
    writeback/metadata.py. `notes_accesses`: reading a file sets its time of access. `on_session`: called
    with the session's id
    and the token at each connection (mount/process/watchdog.py)."""

    cache_bytes: int = 256 << 20
    timeout_s: float = 30.0
    names: int = DEFAULT_NAMES
    token: TokenSource | None = None
    local_folders: tuple[Path, ...] = ()
    unchanging: bool = False
    completes: bool = False
    notes_accesses: bool = True
    on_session: Callable[[str, str], None] = lambda session, token: None
