"""Decodes the servers' messages, in any number of threads.

msgspec learns a struct's fields when it first decodes one, and notes that on the class before it knows all of them. A
thread that decodes the same struct meanwhile ends the process with SIGSEGV (msgspec 0.22).
"""

from __future__ import annotations

import os
import threading
from typing import Final, TypeVar

import msgspec

from dfslib.wire import messages

T = TypeVar("T")

_known: Final[set[type]] = set()
_learning: Final = threading.Lock()
if os.name == "posix":  # a child must find neither the lock taken nor a struct half known
    os.register_at_fork(before=_learning.acquire, after_in_parent=_learning.release, after_in_child=_learning.release)


def decode(data: bytes, kind: type[T]) -> T:
    """As `messages.decode`."""
    if kind not in _known:
        _learn(kind)
    return messages.decode(data, kind)


def _learn(kind: type) -> None:
    with _learning:
        msgspec.json.Decoder(kind)
    _known.add(kind)


# `messages.is_error` and `messages.decode_error` decode these by themselves.
_learn(messages.ErrorBody)
_learn(messages.ShortWriteBody)
