"""Stores written files that a program never closes, when they are garbage-collected or at exit, as Python's own are.

They are discarded if the program ends with an uncaught exception, and in a forked child, where they are the parent's.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import io
import os
import sys
import threading
import weakref
from collections import defaultdict
from contextvars import ContextVar
from typing import Any, Final, Protocol


class Writer(Protocol):
    """A file whose `close` stores its content and whose `discard` does not. Its `__del__` calls `finish`."""

    @property
    def closed(self) -> bool: ...
    def close(self) -> None: ...
    def discard(self) -> None: ...


_FILES: Final[dict[int, tuple[weakref.ref[Writer], tuple[object, ...]]]] = {}
_FINISHING: Final = ContextVar("finishing", default=False)


def register(file: Writer, *parts: object) -> None:
    """Have a file stored if it is never closed, instead of the files among its `parts`.

    `parts` are the objects that it needs for that. They are kept alive, because the garbage collector finalizes the
    members of a cycle in any order.
    """
    for part in parts:
        _FILES.pop(id(part), None)
    _FILES[id(file)] = weakref.ref(file), parts


def finish(file: Writer) -> None:
    """Close a file that is no longer in use. One that is not registered is part of another, and is discarded."""
    entry = _FILES.pop(id(file), None)  # keeps the parts until the end
    if entry is None or _has_crashed():
        file.discard()
        return
    token = _FINISHING.set(True)
    try:
        file.close()
    finally:
        _FINISHING.reset(token)


def is_finishing() -> bool:
    """Whether the caller runs within `finish`, where it cannot wait for an event loop."""
    return _FINISHING.get()


def _has_crashed() -> bool:
    return hasattr(sys, "last_value") and not hasattr(sys, "ps1") and not threading.main_thread().is_alive()


@atexit.register
def _finish_all() -> None:
    """Finish the open files in the order in which they were opened, while the interpreter can still send requests."""
    files = [file for reference, _ in list(_FILES.values()) if (file := reference()) is not None]
    files = [file for file in files if not file.closed]
    wrappers = _find_wrappers() if files and not _has_crashed() else {}
    with contextlib.ExitStack() as stack:  # one error must not lose the other files
        for file in reversed(files):
            stack.callback(_finish_wrapped, file, wrappers)


def _finish_wrapped(file: Writer, wrappers: dict[int, list[Any]]) -> None:
    """Close what writes to a file, outermost first, and then the file.

    Python would close a wrapper such as `gzip.open` only after the exit handlers, too late for its buffer and trailer.
    """

    def close_around(inner: object) -> None:
        for wrapper in wrappers.pop(id(inner), ()):
            close_around(wrapper)
            wrapper.close()

    token = _FINISHING.set(True)  # a wrapper may close the file
    try:
        close_around(file)
    except BaseException:
        file.discard()
        raise
    finally:
        _FINISHING.reset(token)
    finish(file)


def _find_wrappers() -> dict[int, list[Any]]:
    """Return the streams and ZIP archives of the program, by the id of each object that they refer to."""
    import zipfile  # imported on demand, for a fast start

    found: dict[int, list[Any]] = defaultdict(list)
    for one in gc.get_objects():
        if issubclass(type(one), io.BufferedIOBase | io.TextIOBase | zipfile.ZipFile):
            for part in (*gc.get_referents(one), *getattr(one, "__dict__", {}).values()):
                found[id(part)].append(one)
    return found


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_FILES.clear)
