"""What a machine that exports folders says to the namenode, again and again: it is there, and what it has.

An exporter that the namenode cannot reach, as behind NAT, is **relayed**: it makes all connections itself.

    client              namenode                                       exporter
      │                   │ ◄─────────────────────────── ExporterRequest │   held for a second
      │ GET /exports/… ──►│ ExporterAnswer(tickets) ───────────────────► │   at once where a line is wanted
      │                   │ ◄────── GET /cluster/export/line?pass=TICKET │   a WebSocket: the line
      │                   │ ══ GET /exports/… ═════════════════════════► │
      │ ◄─────────────────│ ◄═══════════════════════════════ the answer  │

The binary frames of a line are the bytes of one connection of plain HTTP, on which the namenode is the client. A ticket
is good for one line. Lines share nothing, so a slow reader holds up nobody else.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from dfslib.model import ID_MAX
from dfslib.wire.given_keys import OwnKeyBody
from dfslib.wire.messages import Amount, Port, check_urls
from dfslib.wire.versions import Version, VersionNumber

_EXPORTS_MAX = 100
LINES_MAX: Final = 256
"""Of one exporter at a time: a mount has one for each export that it uses, and so has each request under way.
Further ones wait for their turn, and one client has half of them at most."""
CALL_S: Final = 5.0
"""For so long a ticket is good: some ways over the network, and a greeting of TLS."""

Relay = Literal["never", "auto", "always"]
"""When an exporter is relayed. `auto`: where the namenode does not find it at its `url`."""


class FolderBody(Struct, frozen=True):
    """Of a folder itself, on the exporter's disk."""

    mode: Annotated[int, Meta(ge=0, le=0o7777)]
    uid: Annotated[int, Meta(ge=0, le=ID_MAX)]
    gid: Annotated[int, Meta(ge=0, le=ID_MAX)]


class ExporterRequest(Struct, frozen=True):
    """`paths`: where its folders are to be in the tree, percent-encoded. `folders`: one for each.
    `leaving`: it stops. All else as in JoinRequest."""

    node_id: str
    cluster_id: str
    protocol: VersionNumber
    port: Port
    url: str
    public_url: str
    paths: Annotated[list[Annotated[str, Meta(max_length=16384)]], Meta(min_length=1, max_length=_EXPORTS_MAX)]
    epoch: Amount = 0
    version: Version = ""
    leaving: bool = False
    relay: Relay = "never"
    folders: list[FolderBody] = []

    def __post_init__(self) -> None:
        if len(self.folders) not in (0, len(self.paths)):
            raise ValueError("`folders` has one for each of `paths`")
        check_urls(url=self.url, public_url=self.public_url)


class ExporterAnswer(Struct, frozen=True):
    """`inodes`: of the exports, in the order of the request. `time_s`, `root`, `key`: as in HeartbeatAnswer.
    `relayed`: why it is; empty where it is not. `tickets`: it is to make a line with each."""

    cluster_id: str
    url: str
    epoch: int
    inodes: list[int]
    time_s: float
    root: str = ""
    key: OwnKeyBody | None = None
    relayed: str = ""
    tickets: Annotated[list[Annotated[str, Meta(pattern=r"\A[0-9a-f]{1,64}\Z")]], Meta(max_length=LINES_MAX)] = []
