"""JSON messages with which namenodes form a group, before they share a log (namenode/replication/group/forming.py)."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from dfslib.config import PEERS_MAX

MemberNumber = Annotated[int, Meta(ge=1, le=255)]
FolderId = Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\Z")]
State = Literal["empty", "used", "member"]


class PeerBody(msgspec.Struct, frozen=True):
    """A member of a group. `folder` is the random id of its data directory, or empty if not known yet."""

    id: MemberNumber
    url: Annotated[str, Meta(max_length=2048)]
    folder: Annotated[str, Meta(pattern=r"\A([0-9a-f]{32})?\Z")] = ""


Peers = Annotated[list[PeerBody], Meta(min_length=1, max_length=PEERS_MAX)]


class PresenceBody(msgspec.Struct, frozen=True):
    """Namenode to namenode: the sender's identity, its configured `peers`, and the state of its data directory.

    `state` is `empty`, `used` (it has a single namenode's metadata) or `member` (it belongs to a group).
    """

    id: MemberNumber
    folder: FolderId
    state: State
    peers: Peers


class InvitationBody(msgspec.Struct, frozen=True):
    """Namenode to namenode: an invitation into a group, for the data directory with the id `folder`.

    `founders` lists the initial members if the recipient is one; those without a `folder` are added as they appear. A
    later member learns the membership from the others. `root` is the cluster's key, unless an operator's secret
    replaces it. `given_up` lists former members that may not know of their removal.
    """

    folder: FolderId
    founders: Annotated[list[PeerBody], Meta(max_length=PEERS_MAX)] = []
    root: Annotated[str, Meta(max_length=128)] = ""
    given_up: list[PeerBody] = []
