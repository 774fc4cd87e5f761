"""The format of `keys.json` on a datanode's volume. Anyone who can read it has full access to that datanode.

- `keys`: one `{root, salt, key}` for each root key that the datanode was issued a key from, newest last.
- `has_met_secret`: the datanode has seen a namenode with the cluster secret. As long as it has a secret itself, it then
  trusts no namenode without one.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

NAME: Final = "keys.json"


class Key(msgspec.Struct, frozen=True):
    """A datanode's secret key. The namenode can derive the same key from `salt` and the root key named `root`."""

    root: str
    salt: str
    key: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]

    @property
    def bytes(self) -> bytes:
        return bytes.fromhex(self.key)

    def __repr__(self) -> str:  # keeps the secret out of logs
        return f"Key({self.root}, {self.salt})"


class KeyFile(msgspec.Struct, frozen=True):
    keys: list[Key] = []
    has_met_secret: bool = False


def encode_keys(file: KeyFile) -> bytes:
    return msgspec.json.encode(file) + b"\n"


def decode_keys(data: bytes) -> KeyFile:
    """Parse a key file. Raises ValueError if it is malformed."""
    return msgspec.json.decode(data, type=KeyFile)
