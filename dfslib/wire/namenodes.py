"""What namenodes of a group say to one another before they share a log (namenode/group/forming.py): JSON."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from dfslib.config import PEERS_MAX

MemberNumber = Annotated[int, Meta(ge=1, le=255)]
FolderId = Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\Z")]
State = Literal["empty", "used", "member"]


class PeerBody(msgspec.Struct, frozen=True):
    """A member of a group. `folder`: the random id of its data directory; empty where it is not known yet."""

    id: MemberNumber
    url: Annotated[str, Meta(max_length=2048)]
    folder: Annotated[str, Meta(pattern=r"\A([0-9a-f]{32})?\Z")] = ""


Peers = Annotated[list[PeerBody], Meta(min_length=1, max_length=PEERS_MAX)]


class PresenceBody(msgspec.Struct, frozen=True):
    """Who answers, and what its directory has: `empty`: nothing; `used`: the metadata of a single namenode; `member`:
    it is in a group. `peers`: whom it was told of."""

    id: MemberNumber
    folder: FolderId
    state: State
    peers: Peers


class InvitationBody(msgspec.Struct, frozen=True):
    """To the directory with the id `folder`. `founders`: with whom the group has begun, where this one is one of them;
    who comes later learns from the others who there is. Those without a folder are to be added as they come. `root`:
    the text of the cluster's key, where no secret of an operator's is in its place. `given_up`: members of before that
    may not have heard it."""

    folder: FolderId
    founders: Annotated[list[PeerBody], Meta(max_length=PEERS_MAX)] = []
    root: Annotated[str, Meta(max_length=128)] = ""
    given_up: list[PeerBody] = []
