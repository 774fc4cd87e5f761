"""Proofs of possession: keyed hashes that can be computed only by reading the data after the challenge arrives."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

NONCE_BYTES: Final = 32
_PROOF_BYTES: Final = 16


def proof_of(nonce: bytes, data: bytes | bytearray | memoryview) -> str:
    """Return the proof for `data`. The verifier chooses `nonce`: NONCE_BYTES fresh random bytes."""
    return blake2b(data, key=nonce, digest_size=_PROOF_BYTES).hexdigest()
