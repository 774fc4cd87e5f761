"""Paths that keep leading to one directory, whatever is later mounted, unmounted or renamed at its name."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from dfslib.errors import DfsError

_DESCRIPTORS: Final = "/proc/self/fd/"
_PINNED: Final = re.compile(rf"{_DESCRIPTORS}[0-9]+")


def pinned_path(fd: int, name: Path) -> Path:
    """Return a path under /proc that leads to the open directory `fd`, even after an unmount or rename.

    The path is valid until `fd` is closed. If /proc is unavailable, return the directory's ordinary path, `name`.
    """
    path = Path(f"{_DESCRIPTORS}{fd}")
    return path if path.is_dir() else name


def with_real_names(text: str) -> str:
    """Replace the /proc paths from `pinned_path` in a message with the directories' ordinary paths."""
    return _PINNED.sub(_real_name, text) if _DESCRIPTORS in text else text


@contextmanager
def real_names_in_errors() -> Iterator[None]:
    """Rewrite an error raised in a `with` block to show ordinary directory paths instead of /proc paths.

    The directory must still be open when the `with` block ends.
    """
    try:
        yield
    except DfsError as error:
        error.message, error.path = with_real_names(error.message), with_real_names(error.path)
        raise
    except OSError as error:
        if error.filename is not None:
            error.filename = with_real_names(str(error.filename))
        raise


def _real_name(found: re.Match[str]) -> str:
    with suppress(OSError):  # closed since
        return os.fspath(Path(found[0]).readlink())
    return found[0]
