"""The interface of a migration step."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol


class Keys(Protocol):
    """The methods of a metadata transaction that migration steps may use."""

    def get(self, key: bytes, /) -> bytes | None: ...
    def scan(self, start: bytes, end: bytes, /) -> Iterator[tuple[bytes, bytes]]: ...
    def put(self, key: bytes, value: bytes, /) -> None: ...
    def delete(self, key: bytes, /) -> None: ...


class Step(NamedTuple):
    """A migration that converts metadata to the format version `format`.

    `growth` is the free space that it needs, as a multiple of the metadata store's size.
    """

    format: int
    growth: float
    apply: Callable[[Keys], None]
