"""The keys that the namenode sends to an authenticated datanode in join and heartbeat responses."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta


class ReadingKeyBody(msgspec.Struct, frozen=True):
    """Namenode to datanode: a key for verifying access tokens, encrypted with the datanode's key
    (security/keys.py).

    It is valid for 75 minutes after the last response that lists it, and no later than `until_s` if that is not 0.
    """

    name: Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\Z")]
    key: Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
    until_s: float = 0.0


class OwnKeyBody(msgspec.Struct, frozen=True):
    """Namenode to datanode: a replacement for its signing key, encrypted with the current one.

    `root` names the root key from which it is derived.
    """

    root: str
    salt: Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\Z")]
    key: Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
