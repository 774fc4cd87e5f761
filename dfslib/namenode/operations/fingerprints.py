"""Request fingerprints, which distinguish a retry from a different request that reuses its id.

A different request must not get the stored result, because its sender would believe that it had been applied. This
module knows nothing of HTTP. It checksums the body as it streams through and keeps none of it.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Mapping
from typing import Final, NamedTuple

import msgspec
from crc32c import crc32c

from dfslib.errors import RequestIdReused

_DIGEST_BYTES: Final = 16
"""Enough to rule out accidental collisions. A client gains nothing from a collision between its own requests."""


class Fingerprint(NamedTuple):
    """A request's fingerprint: a digest of its method, path, parameters and conditions, and its body's size and CRC."""

    head: bytes
    size: int
    crc32c: int


def digest_head(method: str, path: bytes, parameters: Mapping[str, bytes], conditions: tuple[str, ...]) -> bytes:
    """Return a digest of a request without its body. Parameter order is ignored, because a proxy may change it."""
    head = (method, path, sorted(parameters.items()), conditions)
    return hashlib.blake2b(msgspec.msgpack.encode(head), digest_size=_DIGEST_BYTES).digest()


class Identity:
    """The id by which a retry of a request is recognized."""

    may_be_retry = True
    """False if no earlier attempt can have had this id."""

    def __init__(self, request_id: bytes) -> None:
        self.id = request_id

    @property
    def fingerprint(self) -> Fingerprint | None:
        """The request's fingerprint, or None if the sender never reuses an id."""
        return None

    def check(self, before: Fingerprint | None) -> None:
        """Raise RequestIdReused if the stored fingerprint `before` belongs to a different request."""


class IdentifiedRequest(Identity):
    """A request whose id the client chose. Its fingerprint is complete once the body has gone through `passing`."""

    def __init__(self, request_id: bytes, head: bytes) -> None:
        super().__init__(request_id)
        self._head = head
        self._size = self._crc32c = 0

    @property
    def fingerprint(self) -> Fingerprint:
        return Fingerprint(self._head, self._size, self._crc32c)

    async def passing(self, body: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Yield the body while computing its size and checksum. Call this only once."""
        async for piece in body:
            self._size += len(piece)
            self._crc32c = crc32c(piece, self._crc32c)
            yield piece

    def check_head(self, before: Fingerprint | None, size: int | None) -> None:
        """Raise RequestIdReused if the head or the announced `size` differs from `before`, without the body."""
        if before is not None and (before.head != self._head or size not in (None, before.size)):
            raise reused(self.id)

    def check(self, before: Fingerprint | None) -> None:
        """Raise RequestIdReused if the fingerprint differs from `before`. The whole body must have been read."""
        if before is not None and before != self.fingerprint:
            raise reused(self.id)


def reused(request_id: bytes) -> RequestIdReused:
    """Return the error for a request id that a different request has used."""
    return RequestIdReused(
        f"the request id {request_id.decode()!r} was used for another request within the last ten minutes; nothing "
        "was changed: send this request with a new id"
    )
