"""`keys.json` on a datanode's volume: the keys that it was given. Who can read it may do everything with that datanode.

{keys: [{root, salt, key}],   one for each root key from which it got one, the latest last
 has_met_secret}              in a namenode: it believes none without, for as long as it has one itself
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

NAME: Final = "keys.json"


class Key(msgspec.Struct, frozen=True):
    """`root`: the name of what it comes from; `salt` tells the namenode which one it is."""

    root: str
    salt: str
    key: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]

    @property
    def bytes(self) -> bytes:
        return bytes.fromhex(self.key)

    def __repr__(self) -> str:  # not into any log
        return f"Key({self.root}, {self.salt})"


class KeyFile(msgspec.Struct, frozen=True):
    keys: list[Key] = []
    has_met_secret: bool = False


def encode_keys(file: KeyFile) -> bytes:
    return msgspec.json.encode(file) + b"\n"


def decode_keys(data: bytes) -> KeyFile:
    """Raises ValueError where these are none."""
    return msgspec.json.decode(data, type=KeyFile)
