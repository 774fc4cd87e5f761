"""Encodes directory listings as JSON, streaming them as they are read."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from aiohttp import web

from dfslib.errors import DfsError
from dfslib.model import Entry
from dfslib.transfer.compressing import compressed
from dfslib.wire.attributes import attr_body
from dfslib.wire.messages import encode_part

_JSON: Final = "application/json"
_VARIES: Final = {"Vary": "Accept"}
"""Browsers get HTML from the same URL."""


async def answer_page(request: web.Request, pages: AsyncIterator[list[Entry]], limit: int) -> web.Response:
    """Answer with up to `limit` entries. `pages` must yield one extra entry if there are more."""
    found: list[bytes] = []
    async for page in pages:
        found += map(_encode_entry, page)
    more = b"true" if len(found) > limit else b"false"
    body = b'{"entries":[%b],"more":%b}\n' % (b",".join(found[:limit]), more)
    return compressed(request, web.Response(body=body, content_type=_JSON, headers=_VARIES))


async def answer_entries(request: web.Request, pages: AsyncIterator[list[Entry]]) -> web.StreamResponse:
    """Stream all entries as one JSON document."""
    if request.method == "HEAD":
        return web.Response(content_type=_JSON, headers=_VARIES)
    first: list[Entry] = await anext(pages, [])  # an error here can still become an error response
    response = compressed(request, web.StreamResponse(headers={"Content-Type": _JSON, **_VARIES}))
    await response.prepare(request)
    await response.write(b'{"entries":[' + b",".join(map(_encode_entry, first)))
    try:
        async for page in pages:
            await response.write(b"".join(b"," + _encode_entry(entry) for entry in page))
    except DfsError as error:
        raise ConnectionAbortedError(f"the listing was cut off: {error}") from error
    await response.write(b'],"more":false}\n')
    await response.write_eof()
    return response


def _encode_entry(entry: Entry) -> bytes:
    return encode_part(attr_body(entry.attr, name=entry.name))
