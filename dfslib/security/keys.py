"""The cluster's keys, all derived from one root key with HKDF (RFC 5869). No derived key reveals another.

    root ─┬─ datanode (by id and salt)   signs its traffic with the namenode, and writes of its blocks
          ├─ reading                     signs reads; shared, because any datanode may serve any file
          ├─ namenodes                   signs traffic within a namenode group
          ├─ open files                  lets a mount reopen files that the namenode has forgotten
          ├─ locks                       lets a mount reclaim locks that the namenode has forgotten
          ├─ gateways                    opens the session of an admitted gateway
          └─ operators                   gives the holder of the root key full access without a token

See docs/security.md for what each key protects.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from typing import Final, NamedTuple

KEY_BYTES: Final = 32
ROOT_FILE: Final = "cluster.key"
"""The file in the namenode's data directory that holds the root key if no cluster secret is configured."""
OF_SECRET: Final = "secret"
"""The salt of the key that a datanode derives for itself when it is given the cluster secret."""


def joined(*fields: str | bytes) -> bytes:
    """Encode fields unambiguously as one byte string, by prefixing each with its length."""
    parts = [field.encode("utf-8", "surrogateescape") if isinstance(field, str) else field for field in fields]
    return b"".join([piece for part in parts for piece in (len(part).to_bytes(4, "big"), part)])


def mac(key: bytes, *fields: str | bytes) -> bytes:
    return hmac.digest(key, joined(*fields), "sha256")


def derived(key: bytes, *purpose: str) -> bytes:
    """Derive a key for `purpose`, using one block of HKDF-Expand with SHA-256."""
    return hmac.digest(key, joined("dfs", *purpose) + b"\x01", "sha256")


class RootKey(NamedTuple):
    """A root key, with methods that derive the other keys. `name` identifies it without revealing it."""

    key: bytes
    name: str

    def of_datanode(self, node: str, salt: str) -> bytes:
        return derived(self.key, "datanode", node, salt)

    def of_reading(self, generation: int = 0) -> bytes:
        return derived(self.key, "reading", *([str(generation)] if generation else []))

    def of_open_files(self) -> bytes:
        return derived(self.key, "open files")

    def of_locks(self) -> bytes:
        return derived(self.key, "locks")

    def of_namenodes(self) -> bytes:
        """Return the key that signs traffic within a namenode group."""
        return derived(self.key, "namenodes")

    def of_gateways(self) -> bytes:
        return derived(self.key, "gateways")

    def of_operators(self) -> bytes:
        return derived(self.key, "operators")


class Root:
    """The cluster's root keys. The first one signs and all are accepted, which allows rotation without downtime."""

    def __init__(self, keys: Sequence[RootKey]) -> None:
        """Hold the root keys, the signing one first. There must be at least one."""
        self.keys = tuple(keys)

    @property
    def first(self) -> RootKey:
        return self.keys[0]

    def of_namenodes(self) -> Sequence[bytes]:
        """Return the keys that authenticate traffic within a namenode group. The first signs; all are accepted."""
        return [key.of_namenodes() for key in self.keys]

    def named(self, name: str) -> RootKey | None:
        return next((key for key in self.keys if key.name == name), None)


def root_key_of(secret: bytes) -> RootKey:
    """Derive a root key from `secret`, which must be unguessable."""
    key = hmac.digest(b"dfs root", secret, "sha256")  # HKDF-Extract
    return RootKey(key, derived(key, "name")[:8].hex())


def root_of(*secrets: bytes) -> Root:
    return Root([root_key_of(secret) for secret in secrets])


def mask_key(given: bytes, key: bytes, once: bytes) -> bytes:
    """Encrypt or decrypt the 32-byte key `given` with `key`. The nonce `once` must never be reused with `key`."""
    pad = mac(key, "hidden", once)
    return bytes(a ^ b for a, b in zip(given, pad, strict=True))
