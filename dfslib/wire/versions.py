"""How peers state their role and version, and the refusal of a peer that speaks another protocol version."""

from __future__ import annotations

import enum
from typing import Annotated

from msgspec import Meta

from dfslib.errors import VersionMismatch
from dfslib.version import PROTOCOL_VERSION, VERSION


class Role(enum.StrEnum):
    NAMENODE = "namenode"
    DATANODE = "datanode"
    MOUNT = "mount"


VersionNumber = Annotated[int, Meta(ge=1, le=1 << 20)]
"""A format version or a protocol version, possibly of another release."""
Version = Annotated[str, Meta(pattern=r"\A[0-9A-Za-z.+-]{0,32}\Z")]
"""A peer's release, for display; empty if the peer does not state it."""


def require_protocol(peer: str, protocol: int, version: str = "") -> None:
    """Raise VersionMismatch unless a namenode of this build can work with a peer. `peer` says what kind it is."""
    if protocol != PROTOCOL_VERSION:
        release = f" (DFS {version})" if version else ""
        older = peer if protocol < PROTOCOL_VERSION else "namenode"
        raise VersionMismatch(
            f"the namenode speaks protocol {PROTOCOL_VERSION} (DFS {VERSION}) and the {peer} speaks protocol "
            f"{protocol}{release}: update the {older}"
        )
