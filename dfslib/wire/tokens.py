"""What is told of clients' tokens, over HTTP."""

from __future__ import annotations

import msgspec


class TokenBody(msgspec.Struct, frozen=True, kw_only=True):
    """A client's token, without what it opens. `path`: the directory that it is for. `uid`, `gid`, `groups`: as whom
    its owner acts; without `uid` as root. Seconds since the epoch; `expires_s` None: never."""

    id: str
    name: str
    path: str
    rights: str
    created_s: int
    expires_s: int | None
    uid: int | None = None
    gid: int | None = None
    groups: tuple[int, ...] = ()


class NewTokenBody(TokenBody, frozen=True):
    """`token`: said once, and known to nobody afterwards."""

    token: str


class LoginRequest(msgspec.Struct, frozen=True):
    """Exchanges the setup code for the first admin token, which gets this name."""

    code: str
    name: str = ""


class LoginBody(msgspec.Struct, frozen=True):
    """The caller's login. `status`: `valid`; `open` if no token is needed; `missing`, `expired` or `unknown` (revoked,
    or never issued) if one is; `unchecked` while the namenode cannot read its tokens. `namenode`: the state of the
    metadata, or `leaderless`. `token`: None unless a valid one was sent; the cluster's key is none."""

    status: str
    namenode: str
    token: TokenBody | None = None


class TokensBody(msgspec.Struct, frozen=True):
    tokens: list[TokenBody]
