"""The interface of a migration step."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol


class Keys(Protocol):
    """The methods of a metadata transaction that migration steps may use."""

    def put(self, key: bytes, value: bytes, /) -> None: ...


class Step(NamedTuple):
    """A migration that converts metadata to the format version `format`.

    `growth` is the free space that it needs, as a multiple of the metadata store's size.
    """

    format: int
    growth: float
    apply: Callable[[Keys], None]
