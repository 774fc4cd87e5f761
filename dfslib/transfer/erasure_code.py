"""The erasure code (`wire.stripes.CODE`), computed by ISA-L. Calls take CPU time and release the GIL.

The library comes with pyeclib's wheels. pyeclib's own interface is not used: it adds a header to each shard, so data
shards would not be plain ranges of their block.
"""

from __future__ import annotations

import ctypes
import ctypes.util
import sys
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, Final

from crc32c import crc32c

from dfslib.errors import ChecksumMismatch, InputOutput
from dfslib.wire.stripes import Scheme

Shard = bytes | bytearray

_TABLE_BYTES: Final = 32
"""ISA-L expands each coefficient into a table of this size."""


@cache
def _library() -> ctypes.CDLL:
    """Load ISA-L from pyeclib's wheel, or else from the system. Raises InputOutput."""
    name = next(
        (str(path) for folder in filter(None, sys.path) for path in Path(folder, "pyeclib.libs").glob("libisal*")), None
    )
    if (name := name or ctypes.util.find_library("isal")) is None:
        raise InputOutput("erasure coding needs ISA-L: install a wheel of pyeclib, or the system's libisal")
    library = ctypes.CDLL(name)
    number: Any = ctypes.c_int
    pointer: Any = ctypes.c_void_p
    for function, result, arguments in (
        (library.gf_gen_cauchy1_matrix, None, [pointer, number, number]),
        (library.gf_invert_matrix, number, [pointer, pointer, number]),
        (library.ec_init_tables, None, [number, number, pointer, pointer]),
        (library.ec_encode_data, None, [number, number, number, pointer, pointer, pointer]),
    ):
        function.restype, function.argtypes = result, arguments
    return library


def _multiply(rows: Sequence[bytes], inputs: Sequence[Shard]) -> list[bytearray]:
    """Return one linear combination of the equally long `inputs` for each row of coefficients."""
    size, library = len(inputs[0]), _library()
    if any(len(one) != size for one in inputs) or any(len(row) != len(inputs) for row in rows):
        raise ValueError("the shards or the coefficients differ in length")
    tables = ctypes.create_string_buffer(_TABLE_BYTES * len(inputs) * len(rows))
    library.ec_init_tables(len(inputs), len(rows), b"".join(rows), tables)
    outputs = [bytearray(size) for _ in rows]
    library.ec_encode_data(size, len(inputs), len(rows), tables, _pointers(inputs), _pointers(outputs))
    return outputs


def _pointers(buffers: Sequence[Shard]) -> ctypes.Array[ctypes.c_char_p]:
    """Return the addresses of non-empty buffers, which the caller must keep alive and not resize."""
    addresses: list[Any] = [
        one if isinstance(one, bytes) else ctypes.addressof(ctypes.c_char.from_buffer(one)) for one in buffers
    ]
    return (ctypes.c_char_p * len(buffers))(*addresses)


def _rows(matrix: bytes, width: int) -> list[bytes]:
    return [matrix[start : start + width] for start in range(0, len(matrix), width)]


@lru_cache(maxsize=256)
def _coefficients(scheme: Scheme, given: tuple[int, ...]) -> list[bytes]:
    """Return, for each shard of a stripe, the coefficients that compute it from the shards with the `given` indexes."""
    matrix, inverse = (ctypes.create_string_buffer(rows * scheme.data) for rows in (scheme.width, scheme.data))
    _library().gf_gen_cauchy1_matrix(matrix, scheme.width, scheme.data)
    rows = _rows(matrix.raw, scheme.data)
    chosen = ctypes.create_string_buffer(b"".join(rows[index] for index in given))
    if _library().gf_invert_matrix(chosen, inverse, scheme.data):
        raise ValueError(f"the shards {given} do not determine a stripe of {scheme}")
    return [bytes(row) for row in _multiply(rows, _rows(inverse.raw, scheme.data))]


def compute(scheme: Scheme, given: Mapping[int, Shard], wanted: Sequence[int], size: int) -> list[bytearray]:
    """Return `size` bytes of each `wanted` shard, from the same range of `scheme.data` shards, given by index.

    Shorter inputs are padded with zeros.
    """
    indexes = tuple(sorted(given)[: scheme.data])
    if len(indexes) < scheme.data:
        raise ValueError(f"{scheme} needs {scheme.data} shards, but only {len(indexes)} are given")
    rows = _coefficients(scheme, indexes)
    padded = [shard if len(shard := given[index]) == size else shard.ljust(size, b"\0") for index in indexes]
    return _multiply([rows[index] for index in wanted], padded)


def encode(scheme: Scheme, data: Sequence[bytes], checksum: int) -> list[Shard]:
    """Return all shards of a stripe, given its data shards and the CRC32C of the block that they were cut from.

    Raises ChecksumMismatch unless a decode that uses every parity shard yields a block with that checksum. That detects
    a wrong replica as well as wrong parity.
    """
    size, parity = len(data[0]), scheme.parity
    shards: list[Shard] = [*data, *compute(scheme, dict(enumerate(data)), range(scheme.data, scheme.width), size)]
    decoded = compute(scheme, dict(enumerate(shards[parity:], parity)), range(parity), size)
    found = 0
    for index, shard in enumerate(data):
        found = crc32c(memoryview(decoded[index])[: len(shard)] if index < parity else shard, found)
    if found != checksum or any(not again.startswith(shard) for again, shard in zip(decoded, data, strict=False)):
        raise ChecksumMismatch(f"the shards decode to CRC32C {found:08x}, but the block has {checksum:08x}")
    return shards
