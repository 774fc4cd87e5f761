"""JSON bodies about who is a datanode, and who may be one."""

from __future__ import annotations

import msgspec


class MemberBody(msgspec.Struct, frozen=True):
    """A datanode, or who wants to be one. `state`: as in NodeBody, `waiting`, `approved` (it has not joined yet), or
    `revoked`. `url`: the address, where it has told no URL. `root`: the name of the root key from which its key comes,
    empty where it has shown none. `since`: when it showed that, or came to this state; seconds since the epoch. `asks`:
    it waits to be let in. `blocks`, `used`: what it stores."""

    id: str
    url: str
    state: str
    root: str = ""
    since: float | None = None
    blocks: int = 0
    used: int = 0
    asks: bool = False


class MembersBody(msgspec.Struct, frozen=True):
    nodes: list[MemberBody]


class ExportBody(msgspec.Struct, frozen=True):
    """A directory whose files lie on the disk of another machine. `state`: `alive`, or `away`: then nobody reads them.
    `url`: where the exporter is, or was; empty where it has not come since the namenode started.
    `relayed`: all that is asked of it goes through the namenode."""

    path: str
    exporter: str
    state: str
    url: str = ""
    relayed: bool = False
