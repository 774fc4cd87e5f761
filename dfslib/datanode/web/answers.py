"""Answers to GET and HEAD of something with a size and an entity tag, made of pieces of blocks.

Where the bytes come from is `sending`'s.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from aiohttp import web

from dfslib.datanode.layouts import BodyPiece, listed
from dfslib.datanode.services import Services
from dfslib.datanode.web.sending import SMALL_BYTES, Replan, Sender
from dfslib.transfer.content_answer import Planned, plan
from dfslib.wire.conditions import Selected


@dataclass(frozen=True)
class Representation:
    """`pieces(start, end)` tells what makes up a range. `etag` has its quotes. `replan(position)`: as
    sending.Replan, with the position in the content."""

    what: str
    size: int
    etag: str
    pieces: Callable[[int, int], Iterable[BodyPiece]]
    mtime_ns: int | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    replan: Callable[[int, int], Replan] | None = None
    """Gives, for the range [start, end) of the content, the Replan of that answer."""
    from_peers: bool = True
    meter: Callable[[int], None] = lambda size: None
    """Called with the number of bytes as they are sent."""


async def answer(request: web.Request, services: Services, content: Representation) -> web.StreamResponse:
    """Answer with the content, the ranges asked for, 304 or 416.

    Raises ConditionFailed, and as Sender.read where the first bytes cannot be had.
    """
    selected = Selected(content.etag, content.mtime_ns)
    planned = plan(request, selected, content.size, content.headers, services.new_boundary)
    if isinstance(planned, web.Response):
        return planned
    sender = Sender(services, from_peers=content.from_peers, what=content.what)
    pieces = _pieces(content, planned)
    if planned.size <= SMALL_BYTES:
        data = await sender.read(pieces) if planned.size else b""
        services.metrics.sent_bytes.inc(len(data))
        content.meter(len(data))
        return web.Response(status=planned.status, headers=planned.headers, body=data)
    response = web.StreamResponse(status=planned.status, headers=planned.headers)
    response.content_length = planned.size
    await sender.send(request, response, await listed(pieces), _replan(content, planned), content.meter)
    return response


def _pieces(content: Representation, planned: Planned) -> Iterator[BodyPiece]:
    for part in planned.parts:
        yield from [BodyPiece(None, 0, len(part), part)] if isinstance(part, bytes) else content.pieces(*part)


def _replan(content: Representation, planned: Planned) -> Replan | None:
    """None of several ranges: such an answer is cut off where blocks move while it is sent."""
    first = planned.parts[0]
    if content.replan is None or len(planned.parts) > 1 or isinstance(first, bytes):
        return None
    return content.replan(*first)
