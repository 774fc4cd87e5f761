"""The interface of a migration step."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol


class Keys(Protocol):
    """The part of a metadata transaction that steps use."""

    def put(self, key: bytes, value: bytes, /) -> None: ...


class Step(NamedTuple):
    """Converts metadata to `format`. `growth` is the free space that it needs, as a multiple of the store's size."""

    format: int
    growth: float
    apply: Callable[[Keys], None]
