"""JSON bodies for client tokens and logins."""

from __future__ import annotations

import msgspec


class TokenBody(msgspec.Struct, frozen=True, kw_only=True):
    """A client token, without its secret.

    `path` is the directory it is scoped to. `uid`, `gid` and `groups` are the identity it acts as; without `uid` it
    acts as root. Times are seconds since the epoch; if `expires_s` is None, it never expires. `access_key` is
    set only for an S3 key. `user` is the name of the user that it belongs to, whose rights it only narrows.
    `login` is true if that user got it by logging in.
    """

    id: str
    name: str
    path: str
    rights: str
    created_s: int
    expires_s: int | None
    uid: int | None = None
    gid: int | None = None
    groups: tuple[int, ...] = ()
    access_key: str | None = None
    user: str | None = None
    login: bool = False


class NewTokenBody(TokenBody, frozen=True):
    """A newly created token. Its secret, `token`, is returned only this once and is not stored."""

    token: str


class NewLoginBody(NewTokenBody, frozen=True):
    """A user's new login. `device` is to be sent with later logins, and is empty if the user has no password."""

    device: str


class NewS3KeyBody(TokenBody, frozen=True):
    """A newly created S3 key. `secret_key` is returned only this once."""

    secret_key: str


class S3KeyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Client to namenode: import this S3 key, which another server has issued."""

    access_key: str
    secret_key: str


class LoginRequest(msgspec.Struct, frozen=True):
    """Client to namenode: exchange the setup code for the first admin token, which gets this name."""

    code: str
    name: str = ""


class LoginBody(msgspec.Struct, frozen=True):
    """The caller's login: the response to `GET /login`.

    `status` is `valid`; `open` if no token is needed; `missing`, `expired` or `unknown` (revoked or never issued) if
    one is; or `unchecked` while the namenode cannot read its tokens. `namenode` is the state of the metadata, or
    `leaderless`. `token` is None unless a valid token was sent; the cluster's key does not count as one. For a
    user's token it has the user's current rights and ids, and `directories` are those that the token reaches now.
    `home` and `has_password` describe that user. `sso_url` is the web page's address if there is single sign-on.
    """

    status: str
    namenode: str
    token: TokenBody | None = None
    directories: list[str] | None = None
    home: str | None = None
    has_password: bool = False
    has_users: bool = False
    sso_url: str | None = None


class TokensBody(msgspec.Struct, frozen=True):
    """The tokens that were listed or revoked."""

    tokens: list[TokenBody]
