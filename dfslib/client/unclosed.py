"""Stores written files that a program never closes, when they are garbage-collected or at exit, as Python's own are.

They are discarded if the program ends with an uncaught exception, and in a forked child, where they are the parent's.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import threading
import weakref
from contextvars import ContextVar
from typing import Final, Protocol


class Writer(Protocol):
    """A file whose `close` stores its content and whose `discard` does not. Its `__del__` calls `finish`."""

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
    has_crashed = hasattr(sys, "last_value") and not hasattr(sys, "ps1") and not threading.main_thread().is_alive()
    entry = _FILES.pop(id(file), None)  # keeps the parts until the end
    if entry is None or has_crashed:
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


@atexit.register
def _finish_all() -> None:
    """Finish the open files in the order in which they were opened, while the interpreter can still send requests."""
    with contextlib.ExitStack() as stack:  # one error must not lose the other files
        for reference, _ in reversed(list(_FILES.values())):
            if (file := reference()) is not None:
                stack.callback(finish, file)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_FILES.clear)
