"""The Python library by which libfuse is spoken to: fusepy, or mfusepy where fusepy's libfuse 2 is not there.

mfusepy also knows libfuse 3, macFUSE and FUSE-T, passes on more operations, and is maintained.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from dfslib.errors import NotSupported

BINDINGS: Final = {"fusepy": ("fuse", "mfusepy"), "mfusepy": ("mfusepy",)}
"""By what `--binding` says, the modules to be tried."""


def load(binding: str) -> Any:
    """The first module that finds its libfuse. Raises NotSupported."""
    problems = []
    for name in BINDINGS[binding]:
        try:
            return importlib.import_module(name)
        except (AttributeError, ImportError, OSError) as error:
            problems.append(f"{name}: {error}")
    raise NotSupported(f"libfuse cannot be used here: {'; '.join(problems)}")


def mount(module: Any, operations: Callable[..., Any], mountpoint: str, **options: object) -> None:
    """Mount and serve until it is unmounted. `operations` is called with an operation's name and arguments, and has an
    attribute for each that there is. Raises RuntimeError."""
    if module.__name__ == "fuse":
        module.FUSE(operations, mountpoint, **options)
        return
    if module.fuse_version_major > 2:
        options.pop("big_writes", None)  # they always are

    class Fuse(module.FUSE):  # type: ignore[misc]
        """With what mfusepy leaves out of the calls of libfuse 3: the flags of renameat2(2), without which a file would
        be replaced that must not be, and which open file is cut off."""

        def rename_fuse_3(self, old: bytes, new: bytes, flags: int) -> object:
            return self.operations.rename(old.decode(self.encoding), new.decode(self.encoding), flags)

        def truncate_fuse_3(self, path: bytes | None, length: int, opened: Any) -> object:
            return self.ftruncate(path, length, opened)

    Fuse(_Methods(operations), mountpoint, **options)


class _Methods:
    """mfusepy calls methods, and does not want what can be called itself."""

    def __init__(self, operations: Callable[..., Any]) -> None:
        self._operations = operations

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._operations, name)
        return partial(self._operations, name) if callable(found) else found
