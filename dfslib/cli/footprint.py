"""Track the files and directories that a server start creates, so that a failed start can remove them."""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path


class Footprint:
    """The paths created during a start. Paths that already existed are never recorded or removed."""

    def __init__(self) -> None:
        self._folders: list[Path] = []
        self._trees: list[Path] = []

    def make_folder(self, path: Path, mode: int = 0o777) -> None:
        """Create a directory and its parents, and record the new ones. Raises OSError.

        An existing path is not examined, because it may be an unresponsive mount.
        """
        try:
            path.mkdir(mode)
        except FileExistsError:
            return
        except FileNotFoundError:
            self.make_folder(path.parent)
            path.mkdir(mode)
        self._folders.append(path)

    def expect(self, path: Path) -> None:
        """Record a file or tree that another process is about to create, unless it already exists."""
        if not path.exists() and not path.is_symlink():
            self._trees.append(path)

    def remove(self) -> None:
        """Remove the recorded paths. A directory that contains unrecorded files is kept."""
        for tree in self._trees:
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(tree) if tree.is_dir() else tree.unlink()
        for folder in reversed(self._folders):
            with contextlib.suppress(OSError):
                folder.rmdir()
