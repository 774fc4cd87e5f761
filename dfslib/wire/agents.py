"""The messages of `POST /cluster/agent`, with which a host's volume agent gets the token that mounts volumes."""

from __future__ import annotations

from typing import Annotated

import msgspec

from dfslib.wire.given_keys import OwnKeyBody
from dfslib.wire.versions import Version, VersionNumber


class AgentRequest(msgspec.Struct, frozen=True):
    """Agent to namenode. `cluster_id` and `epoch` are the last ones that the agent has seen.

    `token_id` and `token_digest`, in hex, describe the token that it has. They are empty if it has none.
    """

    node_id: str
    protocol: VersionNumber
    version: Version
    cluster_id: str
    epoch: int
    host: Annotated[str, msgspec.Meta(pattern=r"\A[!-~]{1,64}\Z")]
    token_id: Annotated[str, msgspec.Meta(pattern=r"\A([0-9a-f]{8})?\Z")]
    token_digest: str


class AgentAnswer(msgspec.Struct, frozen=True):
    """Namenode to agent. `token` replaces the agent's token unless it is empty, and `key` its key after a rotation."""

    cluster_id: str
    epoch: int
    token: str
    root: str
    key: OwnKeyBody | None
