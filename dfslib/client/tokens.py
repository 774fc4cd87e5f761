"""Requests that create, list and revoke client tokens and S3 keys."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from dfslib.client import remote_paths
from dfslib.client.bodies import Body
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpAnswer, HttpRequest, Repeat, Transport
from dfslib.wire import routes
from dfslib.wire.tokens import NewS3KeyBody, NewTokenBody, TokensBody


class TokenInfo(Result, frozen=True):
    """A token's properties, without its secret.

    `rights` is `ro`, `rw` or `admin`, and applies to the tree at `path`. The client acts as `uid`, `gid` and `groups`,
    or as root if `uid` is None. Times are in seconds since the epoch; `expires_s` is None if it never expires.
    `access_key` is None unless the token is an S3 key.
    """

    id: str
    name: str
    path: str
    rights: str
    created_s: int
    expires_s: int | None
    uid: int | None
    gid: int | None
    groups: tuple[int, ...]
    access_key: str | None


class NewToken(TokenInfo, frozen=True):
    """A newly created token. `token` is the secret that clients send, and cannot be retrieved again."""

    token: str

    def __repr__(self) -> str:  # keeps the secret out of logs
        return f"NewToken({self.id})"


class NewS3Key(TokenInfo, frozen=True):
    """A newly created S3 key. `secret_key` cannot be retrieved again."""

    access_key: str
    secret_key: str

    def __repr__(self) -> str:  # keeps the secret out of logs
        return f"NewS3Key({self.access_key})"


class Wanted(NamedTuple):
    """The properties of a token or an S3 key to create. `Administration.create_token` describes them."""

    path: RemotePath
    rights: str
    ttl_s: int | None
    name: str
    uid: int | None
    gid: int | None
    groups: Sequence[int]

    def request(self, route: str) -> HttpRequest:
        text = query(
            path=remote_paths.absolute(self.path), rights=self.rights, ttl=self.ttl_s, name=self.name or None,
            uid=self.uid, gid=self.gid, groups=",".join(map(str, self.groups)) or None,
        )  # fmt: skip
        # The namenode does not deduplicate this request, so a retry could create a second token.
        return HttpRequest("POST", f"{route}?{text}", repeat=Repeat.UNCHANGED, server_message=True)


def create(transport: Transport, wanted: Wanted) -> NewToken:
    answer = transport.send(wanted.request(routes.TOKENS))
    return NewToken(**fields_of(transport.decode(answer, NewTokenBody), NewToken))


def create_s3_key(transport: Transport, wanted: Wanted) -> NewS3Key:
    answer = transport.send(wanted.request(routes.S3_KEYS))
    return NewS3Key(**fields_of(transport.decode(answer, NewS3KeyBody), NewS3Key))


def exchange_setup_code(transport: Transport, code: str, name: str) -> NewToken:
    """Exchange a new cluster's setup code for its first admin token, which gets this name."""
    body, headers = Body(msgspec.json.encode({"code": code, "name": name})), {"Content-Type": "application/json"}
    request = HttpRequest("POST", routes.LOGIN, body, headers, Repeat.UNCHANGED, server_message=True)
    return NewToken(**fields_of(transport.decode(transport.send(request), NewTokenBody), NewToken))


def existing(transport: Transport) -> list[TokenInfo]:
    """Fetch the cluster's tokens, without their secrets."""
    return _listed(transport, transport.send(HttpRequest("GET", routes.TOKENS, server_message=True)))


def revoke(transport: Transport, token_id: str | None, path: RemotePath | None) -> list[TokenInfo]:
    """Revoke tokens by id or by directory, and return the remaining ones."""
    text = query(id=token_id, path=None if path is None else remote_paths.absolute(path))
    filename = token_id if path is None else os.fspath(path)
    done = frozenset({"ENOENT"})
    request = HttpRequest("DELETE", f"{routes.TOKENS}?{text}", filename=filename, server_message=True, done_codes=done)
    answer = transport.send(request)
    # empty: a lost first attempt had succeeded
    return _listed(transport, answer) if answer.data else existing(transport)


def _listed(transport: Transport, answer: HttpAnswer) -> list[TokenInfo]:
    body = transport.decode(answer, TokensBody)
    return [TokenInfo(**fields_of(one, TokenInfo)) for one in body.tokens]
