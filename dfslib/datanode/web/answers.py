"""Respond to GET and HEAD for content made of block ranges, including conditional and range requests.

sending.py reads and sends the bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from aiohttp import web

from dfslib.datanode.layouts import BodyPiece, collect
from dfslib.datanode.services import Services
from dfslib.datanode.web.sending import SMALL_BYTES, Replan, Sender, Unlisted
from dfslib.transfer.content_answer import Planned, plan
from dfslib.wire.conditions import Selected


@dataclass(frozen=True)
class Representation:
    """The content of a response.

    `what` names it in logs. `etag` includes the quotes. `pieces(start, end)` returns the pieces of a byte range.
    """

    what: str
    size: int
    etag: str
    pieces: Callable[[int, int], Iterable[BodyPiece]]
    mtime_ns: int | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    unlisted: Unlisted | None = None
    """Required if `pieces` may return unlisted ones."""
    replan: Callable[[int, int], Replan] | None = None
    """Returns the `Replan` for a response that covers the range [start, end)."""
    from_peers: bool = True
    meter: Callable[[int], None] = lambda size: None
    """Called with the number of bytes as they are sent."""


async def answer(request: web.Request, services: Services, content: Representation) -> web.StreamResponse:
    """Respond with the content, the requested ranges, 304 or 416.

    Raises ConditionFailed, and the errors of `Sender.read` if the first bytes are unavailable.
    """
    selected = Selected(content.etag, content.mtime_ns)
    planned = plan(request, selected, content.size, content.headers, services.new_boundary)
    if isinstance(planned, web.Response):
        return planned
    sender = Sender(services, from_peers=content.from_peers, what=content.what, unlisted=content.unlisted)
    pieces = _pieces(content, planned)
    if planned.size <= SMALL_BYTES:
        data = await sender.read(pieces) if planned.size else b""
        services.metrics.sent_bytes.inc(len(data))
        content.meter(len(data))
        return web.Response(status=planned.status, headers=planned.headers, body=data)
    response = web.StreamResponse(status=planned.status, headers=planned.headers)
    response.content_length = planned.size
    await sender.send(request, response, await collect(pieces), _replan(content, planned), content.meter)
    return response


def _pieces(content: Representation, planned: Planned) -> Iterator[BodyPiece]:
    for part in planned.parts:
        yield from [BodyPiece(None, 0, len(part), part)] if isinstance(part, bytes) else content.pieces(*part)


def _replan(content: Representation, planned: Planned) -> Replan | None:
    """Return the callback that finds the rest of a response again if its data moves to other blocks, or None.

    A multi-range response has no callback, and is aborted in that case.
    """
    first = planned.parts[0]
    if content.replan is None or len(planned.parts) > 1 or isinstance(first, bytes):
        return None
    return content.replan(*first)
