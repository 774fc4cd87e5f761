"""The transfers of one fsspec `get`, `put` or `copy`: their paths, and threads if their order cannot matter."""

from __future__ import annotations

import glob
import os
import posixpath
import unicodedata
from functools import partial
from pathlib import Path
from typing import Final

from fsspec import AbstractFileSystem

from dfslib.client.getting import Downloader
from dfslib.client.operations import Operations
from dfslib.client.owners import own_umask
from dfslib.client.parallel import Progress, Tally, Task, Workers
from dfslib.client.part_files import is_part_name
from dfslib.client.results import FileInfo
from dfslib.client.transfers import JOBS
from dfslib.client.trees.local_side import set_local_metadata
from dfslib.wire.trees import Metadata


class Transfers:
    """Collects transfers, and runs them at the end of a `with` block."""

    def __init__(self, progress: Progress | None = None) -> None:
        self.tally: Final = Tally(progress)
        """It is stopped when the caller is interrupted. A long transfer in a thread must check it."""
        self.listed: Final[dict[str, FileInfo]] = {}
        """The attributes of those files in DFS that were found by a listing."""
        self._downloader = Downloader(self.tally)
        self._new_mode = 0o666 & ~own_umask()
        self._is_part_taken = False
        self._tasks: list[tuple[Task, bool]] = []
        self._targets: set[str] = set()
        self._errors: list[Exception] = []

    def add(self, target: str, task: Task, *, in_thread: bool = True) -> None:
        """Add the transfer that writes `target`. Without `in_thread` the caller's thread runs it, so Ctrl-C ends it."""
        self._tasks.append((task, in_thread))
        self._targets.add(unicodedata.normalize("NFC", target).casefold())  # some disks ignore these differences

    def add_download(self, operations: Operations, path: str, local: str) -> None:
        """Add the download of a file, or the creation of a directory."""
        self._is_part_taken |= is_part_name(Path(local).name)
        self.add(os.path.realpath(local), partial(self._download, operations, path, Path(local)))

    def _download(self, operations: Operations, path: str, local: Path) -> None:
        info = self.listed.get(path) or operations.attributes(path)
        (local if info.is_dir else local.parent).mkdir(parents=True, exist_ok=True)
        if info.is_dir:
            return
        metadata = Metadata(local.stat().st_mode & 0o777 if local.exists() else self._new_mode)

        def set_mode(descriptor: int, _: FileInfo) -> None:
            set_local_metadata(descriptor, metadata)

        self.tally.expect(info.size)
        self._downloader.get_named(operations, path, str(local), info, set_mode, is_part_taken=self._is_part_taken)

    def __enter__(self) -> Transfers:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is None:
            self._run()

    def _run(self) -> None:
        """Run the transfers. After an error, start no more, but finish those that have begun before raising it."""
        # A single file may be put at exit, when Python starts no more threads.
        is_parallel = len(self._targets) == len(self._tasks) > 1
        with Workers(JOBS, self.tally) as workers:
            for task, in_thread in self._tasks:
                if is_parallel and in_thread:
                    workers.submit(partial(self._attempt, task))
                else:
                    self._attempt(task)
        if self._errors:
            raise self._errors[0]

    def _attempt(self, task: Task) -> None:
        if not self._errors:
            try:
                task()
            except Exception as error:  # noqa: BLE001  `_run` raises it
                self._errors.append(error)


def looks_like_pattern(system: AbstractFileSystem, path: object) -> bool:
    """Return whether `path` is an existing name that fsspec would take for a pattern."""
    return isinstance(path, str) and glob.has_magic(path) and bool(system.lexists(path))


def transfer_pairs(
    system: AbstractFileSystem, source: str, target: str, into: bool, recursive: bool, maxdepth: int | None
) -> tuple[list[str], list[str]]:
    """List the source paths and matching target paths for copying the file or directory `source` to `target`.

    fsspec does not expand glob patterns when it is given two such lists. `into` means that `target` is a directory to
    copy into. As in fsspec, a source directory with a trailing slash stands for its contents.
    """
    root = system._strip_protocol(source)
    is_directory = system.isdir(root)
    found = [root]
    if is_directory:
        found = list(system.find(root, maxdepth, withdirs=maxdepth is None, detail=True)) if recursive else []
    if into and not (is_directory and source.endswith("/")):
        target = posixpath.join(target, posixpath.basename(root))
    return found, [target.rstrip("/") + path[len(root) :] for path in found]
