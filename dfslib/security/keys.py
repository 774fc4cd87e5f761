"""The keys of a cluster, all derived from one (HKDF, RFC 5869): who has one of them can tell none of the others.

    root ─┬─ of a datanode, by its id and a salt    what it and the namenode say to each other; writing its blocks
          ├─ of reading                             shared by all datanodes: any of them may be asked for any file
          ├─ of namenodes                           what those of a group say to one another
          ├─ of open files                          what a mount has open, it opens again where the namenode forgot it
          └─ of operators                           who has the root may do everything, without a token

docs/security.md tells what each protects.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from typing import Final, NamedTuple

KEY_BYTES: Final = 32
ROOT_FILE: Final = "cluster.key"
"""In the namenode's folder: the root, where there is no secret of an operator's."""
OF_SECRET: Final = "secret"
"""The salt of the key that a datanode derives itself, since it has been given the root."""


def joined(*fields: str | bytes) -> bytes:
    """One text for several fields, and another one for any others: each has its length before it."""
    parts = [field.encode("utf-8", "surrogateescape") if isinstance(field, str) else field for field in fields]
    return b"".join([piece for part in parts for piece in (len(part).to_bytes(4, "big"), part)])


def mac(key: bytes, *fields: str | bytes) -> bytes:
    return hmac.digest(key, joined(*fields), "sha256")


def derived(key: bytes, *purpose: str) -> bytes:
    """HKDF-Expand for one block of SHA-256."""
    return hmac.digest(key, joined("dfs", *purpose) + b"\x01", "sha256")


class RootKey(NamedTuple):
    """`name` says which one it is, and nothing of the key."""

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
        """What the namenodes of a group say to one another."""
        return derived(self.key, "namenodes")

    def of_operators(self) -> bytes:
        return derived(self.key, "operators")


class Root:
    """The keys from which all others come: the first for what is new, and each is accepted. So one can take the place
    of another while the cluster is at work."""

    def __init__(self, keys: Sequence[RootKey]) -> None:
        """`keys`: one at least."""
        self.keys = tuple(keys)

    @property
    def first(self) -> RootKey:
        return self.keys[0]

    def of_namenodes(self) -> Sequence[bytes]:
        """The first for what is said, and each for what is heard."""
        return [key.of_namenodes() for key in self.keys]

    def named(self, name: str) -> RootKey | None:
        return next((key for key in self.keys if key.name == name), None)


def root_key_of(secret: bytes) -> RootKey:
    """`secret`: not to be guessed."""
    key = hmac.digest(b"dfs root", secret, "sha256")  # HKDF-Extract
    return RootKey(key, derived(key, "name")[:8].hex())


def root_of(*secrets: bytes) -> Root:
    return Root([root_key_of(secret) for secret in secrets])


def hidden(given: bytes, key: bytes, once: bytes) -> bytes:
    """A key, to be sent to somebody who has `key`; said again, it is the key itself. `once`: never used with this `key`
    before."""
    pad = mac(key, "hidden", once)
    return bytes(a ^ b for a, b in zip(given, pad, strict=True))
