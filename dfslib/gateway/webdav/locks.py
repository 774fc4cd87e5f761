"""LOCK and UNLOCK. The namenode stores the locks, so a gateway remembers nothing about them."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Sequence
from typing import Final
from uuid import UUID

from aiohttp import web

from dfslib.errors import ConditionFailed, InvalidArgument
from dfslib.gateway.node import Cluster
from dfslib.gateway.webdav import documents
from dfslib.gateway.webdav.documents import DAV
from dfslib.gateway.webdav.request import INFINITY, Refusal, Request
from dfslib.model import FileType
from dfslib.wire import webdav as wire
from dfslib.wire.objects import Written

SUPPORTED: Final = "".join(
    f"<D:lockentry><D:lockscope><D:{scope}/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>"
    for scope in ("exclusive", "shared")
)
_DEFAULT_S: Final = 600
_TIMEOUT: Final = re.compile(r"infinite|second-(\d{1,20})", re.IGNORECASE | re.ASCII)
_OWNER: Final = f"{DAV}owner"


def active_locks(locks: Iterable[wire.ActiveLock], names: Sequence[bytes], *, is_dir: bool) -> str:
    """Return the content of the property `lockdiscovery` for the resource at the path `names`."""
    return "".join(
        "<D:activelock><D:locktype><D:write/></D:locktype>"
        f"<D:lockscope><D:{'exclusive' if one.is_exclusive else 'shared'}/></D:lockscope>"
        f"<D:depth>{INFINITY if one.is_deep else 0}</D:depth>"
        f"{(one.owner and documents.stored_element(one.owner, _OWNER)) or ''}"
        f"<D:timeout>Second-{one.left_s}</D:timeout><D:locktoken><D:href>{one.token}</D:href></D:locktoken><D:lockroot>"
        f"{documents.href(names[: one.root_depth], is_dir=is_dir or one.root_depth < len(names))}"
        "</D:lockroot></D:activelock>"
        for one in locks
    )


async def lock(cluster: Cluster, request: Request) -> web.Response:
    """Take a lock, or refresh one if there is no body. A missing resource is created as an empty file (7.3)."""
    call, caller = cluster.namenode.call, request.caller
    if not (body := await request.document()):
        if not request.guard.tokens:
            raise InvalidArgument("a LOCK needs a lockinfo body, or an If header with the lock to refresh")
        await call(caller, wire.Refresh(request.name, request.guard, _timeout_s(request)), Written)
        return await _answer(cluster, request, request.guard.tokens)
    wanted = _parse(request, body, f"opaquelocktoken:{UUID(bytes=cluster.uploads.new_nonce(), version=4)}")
    created = (await call(caller, wanted, Written)).created
    response = await _answer(cluster, request, {wanted.token})
    response.set_status(201 if created else 200)
    response.headers["Lock-Token"] = f"<{wanted.token}>"
    return response


def _parse(request: Request, body: bytes, token: str) -> wire.Lock:
    info = documents.parse(body, f"{DAV}lockinfo")
    scopes = [one.tag for one in info.iterfind(f"{DAV}lockscope/*")]
    if scopes not in ([f"{DAV}exclusive"], [f"{DAV}shared"]) or info.find(f"{DAV}locktype/{DAV}write") is None:
        raise documents.malformed("it must request an exclusive or a shared write lock")
    owner = b"" if (element := info.find(_OWNER)) is None else documents.serialize(element).encode()
    if len(owner) > wire.OWNER_BYTES_MAX:
        raise Refusal(413, f"a lock's owner must not exceed {wire.OWNER_BYTES_MAX} bytes")
    is_exclusive, is_deep = scopes == [f"{DAV}exclusive"], request.depth("0", INFINITY) == INFINITY
    return wire.Lock(request.name, request.guard, token, is_exclusive, is_deep, owner, _timeout_s(request))


def _timeout_s(request: Request) -> int:
    if (match := _TIMEOUT.search(request.headers.get("Timeout", ""))) is None:
        return _DEFAULT_S
    return max(1, min(int(match[1] or wire.LOCK_S_MAX), wire.LOCK_S_MAX))


async def _answer(cluster: Cluster, request: Request, tokens: Container[str]) -> web.Response:
    found = await cluster.namenode.call(request.caller, wire.Describe(request.name), wire.Described)
    if not (locks := [one for one in (*found.resource.locks, *found.inherited) if one.token in tokens]):
        raise ConditionFailed("the lock has already ended")
    listed = active_locks(locks, request.names, is_dir=found.resource.type is FileType.DIRECTORY)
    text = f'{documents.PROLOG}<D:prop xmlns:D="DAV:"><D:lockdiscovery>{listed}</D:lockdiscovery></D:prop>'
    return web.Response(headers=documents.HEADERS, body=text.encode())


async def unlock(cluster: Cluster, request: Request) -> web.Response:
    if not (token := request.lock_token):
        raise InvalidArgument("an UNLOCK needs a Lock-Token header")
    await cluster.namenode.call(request.caller, wire.Unlock(request.name, request.guard, token), Written)
    return web.Response(status=204)
