"""JSON bodies that describe the cluster's datanodes, applicants and exports to administrators."""

from __future__ import annotations

import msgspec


class MemberBody(msgspec.Struct, frozen=True):
    """The membership status of a datanode, or of a machine that has applied to become one.

    `state` is a datanode state (NodeBody), `waiting`, `approved` (not joined yet) or `revoked`. `url` is just the
    machine's network address if it has sent no URL. `root` names the cluster root key from which its key is derived, or
    is empty. `since` is when it first presented that key or entered this state, in seconds since the epoch. `asks` is
    true while it awaits approval. `blocks` and `used` are the number of blocks and bytes that it stores.
    """

    id: str
    url: str
    state: str
    root: str = ""
    since: float | None = None
    blocks: int = 0
    used: int = 0
    asks: bool = False


class MembersBody(msgspec.Struct, frozen=True):
    """The response to `GET /cluster/nodes`."""

    nodes: list[MemberBody]


class ExportBody(msgspec.Struct, frozen=True):
    """An export: a directory whose files are on another machine's disk.

    `state` is `alive`, or `away` if the files are unreachable. `url` is the exporter's last known URL, or empty if it
    has not connected since the namenode started. If `relayed`, all its traffic goes through the namenode.
    """

    path: str
    exporter: str
    state: str
    url: str = ""
    relayed: bool = False
