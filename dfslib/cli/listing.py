"""Format file attributes as `ls` does."""

from __future__ import annotations

import functools
import stat
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from dfslib.cli.sizes import human
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import FileInfo

try:
    import grp
    import pwd
except ImportError:  # not available on Windows
    grp = pwd = None  # type: ignore[assignment]

_HALF_A_YEAR_S: Final = 31556952 // 2
"""As in ls, times older than this or in the future show the year instead of the time of day."""


@functools.cache
def user_name(uid: int) -> str:
    """Return the local name of a user id, or the number if it has no name."""
    if pwd is None:
        return str(uid)
    try:
        return pwd.getpwuid(uid).pw_name
    except (KeyError, OverflowError):
        return str(uid)


@functools.cache
def group_name(gid: int) -> str:
    if grp is None:
        return str(gid)
    try:
        return grp.getgrgid(gid).gr_name
    except (KeyError, OverflowError):
        return str(gid)


def when(mtime_ns: int, now_s: float) -> str:
    """Format a time as `Jan  5 12:34` or `Jan  5  2020`, in the local time zone."""
    seconds = mtime_ns // 1_000_000_000
    local = time.localtime(seconds)
    recent = now_s - _HALF_A_YEAR_S < seconds <= now_s
    return time.strftime("%b %e %H:%M" if recent else "%b %e  %Y", local)


def long_lines(
    files: Sequence[tuple[str, FileInfo]], now_s: float, *, human_sizes: bool = False, numeric: bool = False
) -> list[str]:
    """Return aligned `ls -l` lines, one per file. The names must already be quoted and coloured."""
    rows = []
    for name, info in files:
        owner = str(info.uid) if numeric else user_name(info.uid)
        group = str(info.gid) if numeric else group_name(info.gid)
        size = human(info.size) if human_sizes else str(info.size)
        rows.append([mode_text(info), str(info.nlink), owner, group, size, when(info.mtime_ns, now_s), name])
    return align(rows, "lrllrl")


def mode_text(info: FileInfo) -> str:
    """Format a file's type and permissions, such as `drwxr-xr-x`."""
    return stat.filemode(info.st_mode)


def as_json(path: str, info: FileInfo, name: str | None = None) -> dict[str, Any]:
    """Return a file's path and attributes as an object for `--json`."""
    return {"path": path, **({} if name is None else {"name": name}), **info.as_json()}
