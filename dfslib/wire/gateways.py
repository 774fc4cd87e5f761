"""The messages of `POST /cluster/gateway`, with which a gateway gets the token that opens its session."""

from __future__ import annotations

import msgspec

from dfslib.wire.given_keys import OwnKeyBody
from dfslib.wire.versions import Version, VersionNumber


class GatewayRequest(msgspec.Struct, frozen=True):
    """Gateway to namenode. `cluster_id` and `epoch` are the last ones that the gateway has seen."""

    node_id: str
    protocol: VersionNumber
    version: Version
    cluster_id: str
    epoch: int


class GatewayAnswer(msgspec.Struct, frozen=True):
    """Namenode to gateway. `token` opens a session for an hour. `key` replaces the gateway's key after a rotation."""

    cluster_id: str
    epoch: int
    token: str
    root: str
    key: OwnKeyBody | None
