"""Options and error handling shared by uploads, downloads and copies of trees."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final, NamedTuple

from dfslib.client.parallel import Progress

JOBS: Final = 8
"""The default number of concurrent transfers: enough to hide the round trips of small files."""


def raise_error(error: OSError) -> None:
    """Raise `error` with its file name decoded to a string. This is the default `on_error` callback."""
    if isinstance(error.filename, bytes):
        error.filename = os.fsdecode(error.filename)
    raise error


def ignore_file(_path: str, _size: int) -> None:
    """Do nothing. This is the default `on_file` callback."""


class TransferOptions(NamedTuple):
    """Options for copying a tree: what to include, which attributes to keep, and how fast to run."""

    recursive: bool = True
    """Copy directories, and symbolic links as links. Otherwise a directory is an error and a link is followed."""
    follow_sources: bool = False
    """Follow a symbolic link that is named as a source, even with `recursive`."""
    skip_equal: bool = False
    """Skip files that have the same size and modification time on both sides."""
    jobs: int = JOBS
    progress: Progress | None = None
    on_error: Callable[[OSError], None] = raise_error
    """Called for each entry that failed, before the copy continues. It may raise to end the copy."""
    keep_modes: bool = True
    """Preserve modes exactly. Otherwise an uploaded file gets its permissions less the umask, as with cp(1)."""
    keep_owners: bool = False
    """Uploads by root keep owners. Otherwise an upload belongs to the user of this process."""
    rate_bytes_s: int | None = None
    """The rate limit for all files together."""
    on_file: Callable[[str, int], None] = ignore_file
    """Called with the source path and size of each copied file, from any thread."""
    checked: bool = False
    """Within DFS: also copy extended attributes, and compare each copy with its source before setting its time."""
    archive: bool = False
    """Keep owners, modes, times, hard links, extended attributes and special files."""
    syncs_files: bool = False
    """Sync each download before it gets its name."""
    keep_times: bool = True
    """Preserve times. Otherwise, within DFS, copies get the current time and replaced files keep their modes, as with
    cp(1).
    """
