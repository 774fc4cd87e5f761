"""The erasure code. Stored parity must stay decodable, whichever library computes it."""

from hashlib import sha256, shake_128
from itertools import combinations

import msgspec
import pytest
from crc32c import crc32c

from dfslib.errors import ChecksumMismatch, InvalidArgument
from dfslib.model import Origin
from dfslib.transfer import erasure_code
from dfslib.wire.stripes import CODE, Scheme, Stripe, find_label, label, own_origins, parse_scheme

_PARITY = {
    "2+1": "ea76f61251f30db9ccee8b2f9f4864b95d5b39323cdecb6b80fb160832e7ab5a",
    "3+2": "79817708a46dc92a421e6127a23858f1ed8be18f3c5494e581182d861cbb1ba7",
    "4+2": "38b92fdc3c6ff4d34b862f1ac650f5c677ba637aa139dc1e07ae8362fbfc9364",
    "10+4": "5fb71fdad21b770d86572dc86ebf18235958ce179082547f4c9f0fa3f991c521",
}
"""The SHA-256 of the parity of `_block(400_001)`. Changing these makes stored stripes unreadable."""


def _block(size):
    return shake_128(b"dfs").digest(size)


def _shards(scheme, block):
    step = scheme.shard_bytes(len(block))
    return erasure_code.encode(scheme, [block[at : at + step] for at in range(0, len(block), step)], crc32c(block))


def _times(a, b):
    product = 0
    for bit in range(8):
        product ^= a * (b >> bit & 1)
        a = a << 1 ^ (0x11D if a & 0x80 else 0)
    return product


@pytest.mark.parametrize("text", _PARITY)
def test_parity_bytes_are_pinned(text):
    scheme = parse_scheme(text)
    assert sha256(b"".join(_shards(scheme, _block(400_001))[scheme.data :])).hexdigest() == _PARITY[text]


def test_parity_follows_the_documented_matrix():
    shards = _shards(Scheme(4, 2), _block(16_384))
    for row in (4, 5):
        factors = [next(x for x in range(256) if _times(x, row ^ column) == 1) for column in range(4)]
        for at in range(64):
            expected = 0
            for factor, shard in zip(factors, shards, strict=False):
                expected ^= _times(factor, shard[at])
            assert shards[row][at] == expected


@pytest.mark.parametrize("text", ["2+1", "2+2", "3+2", "4+2", "6+3"])
@pytest.mark.parametrize("length", [1, 31, 4096, None])
def test_every_combination_of_lost_shards_is_computed(text, length):
    scheme = parse_scheme(text)
    shards = [shard[:length] for shard in _shards(scheme, _block(150_001))]
    size = len(shards[0])
    for lost in combinations(range(scheme.width), scheme.parity):
        given = {index: shard for index, shard in enumerate(shards) if index not in lost}
        assert erasure_code.compute(scheme, given, lost, size) == [shards[one].ljust(size, b"\0") for one in lost]


def test_a_wrong_block_is_refused():
    with pytest.raises(ChecksumMismatch):
        erasure_code.encode(Scheme(2, 1), [b"a" * 4096, b"b"], crc32c(b"a" * 4096 + b"c"))


@pytest.mark.parametrize("shard", [0, 1])
def test_wrong_parity_is_refused(monkeypatch, shard):
    compute = erasure_code.compute

    def faulty(scheme, given, wanted, size):
        found = compute(scheme, given, wanted, size)
        if wanted[0] == scheme.data:
            found[shard][-1] ^= 1
        return found

    monkeypatch.setattr(erasure_code, "compute", faulty)
    with pytest.raises(ChecksumMismatch):
        _shards(Scheme(2, 2), _block(5000))


@pytest.mark.parametrize("text", ["", "4", "4+", "1+1", "2+0", "2+3", "11+2", "8+5", "4+2+1", "-4+2", "\u0664+2"])
def test_invalid_schemes_are_refused(text):
    with pytest.raises(InvalidArgument, match="invalid scheme"):
        parse_scheme(text)


def test_a_label_gives_each_data_shard_its_own_origins():
    stripe = Stripe(CODE, 2, 7, 6000, 0, (1, 2, 3), (4, 5, 6))
    origins = [Origin(b"/a", 2, 100, 6000), label(stripe)]
    assert origins[1].path == b"\0stripe" + msgspec.msgpack.encode(
        ["rs-gf8-11d-cauchy1", 2, 7, 6000, 0, [1, 2, 3], [4, 5, 6]]
    )
    assert (find_label(2, origins), find_label(9, origins)) == (stripe, None)
    assert [own_origins(shard, origins) for shard in stripe.shards] == [
        [Origin(b"/a", 2, 100, 4096)],
        [Origin(b"/a", 2, 4196, 1904)],
        [],
    ]
