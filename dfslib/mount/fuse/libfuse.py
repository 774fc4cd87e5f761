"""Loads a Python wrapper of libfuse: fusepy, or mfusepy if libfuse 2, which fusepy needs, is missing.

mfusepy also supports libfuse 3, macFUSE and FUSE-T, forwards more operations, and is maintained.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from dfslib.errors import NotSupported

BINDINGS: Final = {"fusepy": ("fuse", "mfusepy"), "mfusepy": ("mfusepy",)}
"""The modules to try for each value of `--binding`."""


def load(binding: str) -> Any:
    """Import the first module of the binding that finds its libfuse. Raises NotSupported."""
    problems = []
    for name in BINDINGS[binding]:
        try:
            return importlib.import_module(name)
        except (AttributeError, ImportError, OSError) as error:
            problems.append(f"{name}: {error}")
    raise NotSupported(f"cannot load libfuse: {'; '.join(problems)}")


def mount(module: Any, operations: Callable[..., Any], mountpoint: str, **options: object) -> None:
    """Mount, and serve requests until unmounted. Raises RuntimeError.

    `operations` is called with an operation's name and arguments, and has an attribute for each supported operation.
    """
    if module.__name__ == "fuse":
        module.FUSE(operations, mountpoint, **options)
        return
    if module.fuse_version_major > 2:
        options.pop("big_writes", None)  # always enabled in libfuse 3

    class Fuse(module.FUSE):  # type: ignore[misc]
        """Forwards two arguments that mfusepy drops with libfuse 3.

        These are the flags of renameat2(2), without which RENAME_NOREPLACE would replace a file, and the handle of the
        file to truncate.
        """

        def rename_fuse_3(self, old: bytes, new: bytes, flags: int) -> object:
            return self.operations.rename(old.decode(self.encoding), new.decode(self.encoding), flags)

        def truncate_fuse_3(self, path: bytes | None, length: int, opened: Any) -> object:
            return self.ftruncate(path, length, opened)

    Fuse(_Methods(operations), mountpoint, **options)


class _Methods:
    """Exposes the operations as methods, because mfusepy does not accept a callable object."""

    def __init__(self, operations: Callable[..., Any]) -> None:
        self._operations = operations

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._operations, name)
        return partial(self._operations, name) if callable(found) else found
