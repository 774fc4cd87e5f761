"""Requests that create, list and remove share links."""

from __future__ import annotations

import os
import re
from urllib.parse import urlsplit

from msgspec.structs import asdict

from dfslib.client import remote_paths
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpRequest, Repeat, Transport
from dfslib.wire import routes
from dfslib.wire.attributes import exact_bytes
from dfslib.wire.shares import NewShareBody, ShareBody, SharesBody


class ShareInfo(Result, frozen=True):
    """A share link, without its secret.

    `kind` is `file`, `directory` or `upload`. `token` is the id of the token that created it, or None. Times are in
    seconds since the epoch. If `missing`, what it shares was moved or deleted. A drop box accepts `max_bytes`
    in all, and has received `received_bytes` in `received_files`.
    """

    id: str
    kind: str
    path: str
    token: str | None
    created_s: int
    expires_s: int
    missing: bool
    max_bytes: int | None
    received_bytes: int
    received_files: int


class NewShare(ShareInfo, frozen=True):
    """A newly created link. `url` contains its secret, and cannot be retrieved again."""

    url: str

    def __repr__(self) -> str:  # keeps the secret out of logs
        return f"NewShare({self.id})"


def create(transport: Transport, path: RemotePath, ttl_s: int | None, upload: bool, max_bytes: int | None) -> NewShare:
    text = query(path=remote_paths.absolute(path), ttl=ttl_s, drop=upload, max_bytes=max_bytes)
    # The namenode does not deduplicate this request, so a retry could create a second link.
    request = HttpRequest(
        "POST", f"{routes.SHARES}?{text}", repeat=Repeat.UNCHANGED, filename=os.fspath(path), server_message=True
    )
    body = transport.decode(transport.send(request), NewShareBody)
    base = urlsplit(transport.url)
    url = f"{base.scheme}://{base.netloc.rpartition('@')[2]}{base.path.rstrip('/')}/{body.link}"  # no proxy password
    return NewShare(url=url, **asdict(_info(body)))


def existing(transport: Transport) -> list[ShareInfo]:
    answer = transport.send(HttpRequest("GET", routes.SHARES, server_message=True))
    return [_info(body) for body in transport.decode(answer, SharesBody).shares]


def id_of(link: str) -> str:
    """Return the id in a link's URL, or `link` itself if it is an id. Raises ValueError, without repeating `link`."""
    found = re.fullmatch(r"([0-9a-f]{8})", link) or re.search(rf"{routes.SHARED}/dfs_([0-9a-f]{{8}})_", link)
    if found is None:
        raise ValueError("give a link's URL or its id, such as 3f2a77c1")
    return found[1]


def remove(transport: Transport, link: str) -> None:
    share_id, done = id_of(link), frozenset({"ENOENT"})
    target = f"{routes.SHARES}?{query(id=share_id)}"
    transport.send(HttpRequest("DELETE", target, filename=share_id, server_message=True, done_codes=done))


def _info(body: ShareBody) -> ShareInfo:
    exact = {"path": os.fsdecode(exact_bytes(body.path, body.path_bytes)), "kind": body.kind.value}
    return ShareInfo(**fields_of(body, ShareInfo) | exact)
