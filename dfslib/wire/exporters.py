"""The heartbeat with which an exporter announces itself and its exported folders to the namenode.

An exporter that the namenode cannot reach, for example behind NAT, is **relayed**: it opens all connections itself.

    client              namenode                                       exporter
      │                   │ ◄─────────────────────────── ExporterRequest │   held for a second
      │ GET /exports/… ──►│ ExporterAnswer(tickets) ───────────────────► │   at once if a line is needed
      │                   │ ◄────── GET /cluster/export/line?pass=TICKET │   a WebSocket: the line
      │                   │ ══ GET /exports/… ═════════════════════════► │
      │ ◄─────────────────│ ◄═══════════════════════════════ the response│

A line is a WebSocket whose binary frames carry one plain HTTP connection, with the namenode as the client. A ticket
opens one line. Lines are independent, so a slow reader delays nobody else.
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
"""The most concurrent lines to one exporter. A mount uses one per export, and each running request uses one. Further
requests wait, and one client gets at most half of the lines.
"""
CALL_S: Final = 5.0
"""How long a ticket is valid: enough for a few round trips and a TLS handshake."""

Relay = Literal["never", "auto", "always"]
"""When an exporter is relayed. `auto` means if the namenode cannot reach it at its `url`."""


class FolderBody(Struct, frozen=True):
    """The mode and owner of an exported folder on the exporter's disk."""

    mode: Annotated[int, Meta(ge=0, le=0o7777)]
    uid: Annotated[int, Meta(ge=0, le=ID_MAX)]
    gid: Annotated[int, Meta(ge=0, le=ID_MAX)]


class ExporterRequest(Struct, frozen=True):
    """Exporter to namenode: the heartbeat, which lists the folders that the exporter serves.

    `paths` are their percent-encoded paths in the DFS tree, and `folders` has the mode and owner of each. `leaving`
    means that the exporter is stopping. The other fields identify the exporter and give its addresses and version, like
    those of a datanode's `JoinRequest`.
    """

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
            raise ValueError("`folders` must have one item for each of `paths`")
        check_urls(url=self.url, public_url=self.public_url)


class ExporterAnswer(Struct, frozen=True):
    """Namenode to exporter: the reply to a heartbeat.

    - `inodes`: the inode numbers of the exports, in request order.
    - `relayed`: why the exporter's traffic goes through the namenode, or empty.
    - `tickets`: the exporter must open one tunnel to the namenode for each.
    - `time_s`, `root`, `key`: the namenode's time and any key rotation, as in `HeartbeatAnswer`.
    """

    cluster_id: str
    url: str
    epoch: int
    inodes: list[int]
    time_s: float
    root: str = ""
    key: OwnKeyBody | None = None
    relayed: str = ""
    tickets: Annotated[list[Annotated[str, Meta(pattern=r"\A[0-9a-f]{1,64}\Z")]], Meta(max_length=LINES_MAX)] = []
