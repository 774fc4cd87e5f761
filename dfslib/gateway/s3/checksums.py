"""S3's checksum algorithms. Checksums are written in base 64."""

from __future__ import annotations

import binascii
import hashlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from awscrt import checksums

from dfslib.gateway.s3.errors import S3Error, not_implemented
from dfslib.model import Buffer
from dfslib.wire.objects import Part

PREFIX: Final = "x-amz-checksum-"
TYPE_HEADER: Final = PREFIX + "type"
COMPOSITE: Final = "COMPOSITE"
FULL_OBJECT: Final = "FULL_OBJECT"
_SETTINGS: Final = frozenset({"ALGORITHM", "MODE", "TYPE"})
"""The ends of the headers with this prefix that hold no checksum."""


class Hash(Protocol):
    def update(self, data: Buffer, /) -> None: ...

    def digest(self) -> bytes: ...


class _CrcKind(NamedTuple):
    size_bytes: int
    extend: Callable[[Buffer, int], int]
    combine: Callable[[int, int, int], int]


_CRCS: Final = {
    "CRC32": _CrcKind(4, checksums.crc32, checksums.combine_crc32),
    "CRC32C": _CrcKind(4, checksums.crc32c, checksums.combine_crc32c),
    "CRC64NVME": _CrcKind(8, checksums.crc64nvme, checksums.combine_crc64nvme),
}
ALGORITHMS: Final = (*_CRCS, "SHA1", "SHA256")


class _Crc:
    def __init__(self, kind: _CrcKind) -> None:
        self._kind = kind
        self._value = 0

    def update(self, data: Buffer, /) -> None:
        self._value = self._kind.extend(data, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._kind.size_bytes)


def new_hash(algorithm: str) -> Hash:
    """Return a hash for MD5 or one of ALGORITHMS."""
    return _Crc(_CRCS[algorithm]) if algorithm in _CRCS else hashlib.new(algorithm.lower(), usedforsecurity=False)


def encoded(digest: bytes) -> str:
    return b64encode(digest).decode()


def decoded(text: str) -> bytes:
    """Return the digest in `text`, or nothing if it is not base 64."""
    try:
        return b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return b""


def header_of(algorithm: str) -> str:
    return PREFIX + algorithm.lower()


def parse_algorithm(text: str) -> str:
    """Return the algorithm that `text` names, or nothing if it is empty. Raises S3Error."""
    algorithm = text.strip().upper()
    if algorithm and algorithm not in ALGORITHMS:
        raise not_implemented(f"the checksum algorithm {text!r:.40}: use one of {', '.join(ALGORITHMS)}")
    return algorithm


def stated_checksum(headers: Mapping[str, str]) -> tuple[str, str]:
    """Return the algorithm and the value of the checksum in the headers, or two empty strings. Raises S3Error."""
    ends = [(name[len(PREFIX) :].upper(), value) for name, value in headers.items() if name.lower().startswith(PREFIX)]
    stated = [(parse_algorithm(end), value) for end, value in ends if end not in _SETTINGS]
    if len(stated) > 1:
        raise S3Error("InvalidRequest", f"a request can have only one {PREFIX} header with a checksum")
    return stated[0] if stated else ("", "")


def is_composite(algorithm: str, stated_type: str) -> bool:
    """Return whether a multipart upload's checksum will be that of its parts' checksums. Raises S3Error."""
    allowed = [COMPOSITE] * (algorithm != "CRC64NVME") + [FULL_OBJECT] * (algorithm in _CRCS) if algorithm else [""]
    if (stated_type.upper() or allowed[0]) not in allowed:
        raise S3Error("InvalidRequest", f"{TYPE_HEADER} does not suit {PREFIX}algorithm")
    return (stated_type.upper() or allowed[0]) == COMPOSITE


def type_of(checksum: str) -> str:
    return COMPOSITE if "-" in checksum else FULL_OBJECT


def join_checksums(algorithm: str, parts: Sequence[Part], *, composite: bool) -> str:
    """Return the checksum of the object that consists of these parts."""
    if composite:
        whole = new_hash(algorithm)
        whole.update(b"".join(decoded(part.checksum) for part in parts))
        return f"{encoded(whole.digest())}-{len(parts)}"
    kind, value = _CRCS[algorithm], 0
    for part in parts:
        value = kind.combine(value, int.from_bytes(decoded(part.checksum)), part.size)
    return encoded(value.to_bytes(kind.size_bytes))
