"""A block that is sent while it comes, as the datanode's socket sees it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress

import pytest
import uvloop

from dfslib.errors import DfsError, IncompleteBody, InvalidArgument, NoSpace, Unavailable
from dfslib.model import BlockId, format_block
from dfslib.transfer import block_client, block_connection
from dfslib.transfer.block_client import BlockClient
from dfslib.wire import messages
from dfslib.wire.messages import BlockBody
from tests.deadline import DEADLINE_S

BLOCK = BlockId(7)
STORED = BlockBody(format_block(BLOCK), 3, "00000000")
HEAD_END = b"\r\n\r\n"


class Line:
    """The datanode's end of a connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def answer(self, status: int = 201, body: bytes = messages.encode(STORED)) -> None:
        self.writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body))

    async def store(self, end: bytes = b"abc") -> bytes:
        request = await self.reader.readuntil(end)
        self.answer()
        return request

    async def until_ended(self) -> None:
        with suppress(ConnectionError):
            await self.reader.read()


class Scene:
    def __init__(self) -> None:
        self.client = BlockClient()
        self.url = ""
        self.lines: asyncio.Queue[Line] = asyncio.Queue()

    def put(
        self, pieces: AsyncIterator[bytes], size: int | None, headers: Mapping[str, str] | None = None
    ) -> asyncio.Task[BlockBody]:
        return asyncio.create_task(self.client.put_stream(self.url, BLOCK, pieces, size, headers or {}))

    async def kept(self) -> Line:
        """A new connection, over which a block has gone."""
        put = self.put(body(b"abc"), 3)
        line = await self.lines.get()
        await line.store()
        assert await put == STORED
        return line


def play(test: Callable[[Scene], Awaitable[None]]) -> None:
    """On the datanodes' loop and on the namenode's."""

    async def main() -> None:
        scene = Scene()
        writers: list[asyncio.StreamWriter] = []

        def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writers.append(writer)
            scene.lines.put_nowait(Line(reader, writer))

        async with asyncio.timeout(DEADLINE_S), await asyncio.start_server(accepted, "127.0.0.1", 0) as server:
            scene.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            try:
                await test(scene)
            finally:
                await scene.client.close()
                for writer in writers:
                    writer.close()

    for factory in (asyncio.new_event_loop, uvloop.new_event_loop):
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(main())


async def body(*pieces: bytes, then: asyncio.Event | None = None) -> AsyncIterator[bytes]:
    for piece in pieces:
        yield piece
    if then is not None:
        await then.wait()


def test_a_body_of_unknown_length_goes_in_chunks_and_an_empty_piece_does_not_end_it() -> None:
    async def test(scene: Scene) -> None:
        line = await scene.kept()
        put = scene.put(body(b"", b"a", b"", b"b" * 26), None)
        head, _, chunks = (await line.store(b"\r\n0" + HEAD_END)).partition(HEAD_END)
        assert head.endswith(b"\r\nTransfer-Encoding: chunked")
        assert chunks == b"1\r\na\r\n1a\r\n" + b"b" * 26 + b"\r\n0" + HEAD_END
        assert await put == STORED

    play(test)


@pytest.mark.parametrize("size", [None, 1 << 30])
@pytest.mark.parametrize("mib", [0, 256], ids=["waits for the body", "waits for the datanode"])
def test_a_refusal_ends_a_stream_and_its_connection(size: int | None, mib: int) -> None:
    async def test(scene: Scene) -> None:
        taken = 0

        async def pieces() -> AsyncIterator[bytes]:
            nonlocal taken
            async for piece in body(b"a", *[bytes(1 << 20)] * mib, then=asyncio.Event()):
                taken += len(piece)
                yield piece

        put = scene.put(pieces(), size)
        line = await scene.lines.get()
        await line.reader.readuntil(HEAD_END)
        line.answer(507, messages.encode_error(NoSpace("full")))
        with pytest.raises(NoSpace):
            await put
        assert taken < 128 << 20  # no more than sockets hold
        await line.until_ended()

    play(test)


def test_cancelling_ends_the_connection() -> None:
    async def test(scene: Scene) -> None:
        put = scene.put(body(b"abc", then=asyncio.Event()), None)
        line = await scene.lines.get()
        await line.reader.readuntil(b"abc\r\n")
        put.cancel()
        assert await line.reader.read() == b""
        await asyncio.wait([put])
        assert put.cancelled()

    play(test)


def test_a_kept_connection_that_has_ended_is_not_used_and_a_stream_that_was_begun_is_not_repeated() -> None:
    async def test(scene: Scene) -> None:
        line = await scene.kept()
        line.writer.write_eof()
        await line.until_ended()
        line = await scene.kept()
        put = scene.put(body(b"abc", then=asyncio.Event()), 6)
        await line.reader.readuntil(b"abc")
        line.writer.close()
        with pytest.raises(Unavailable):
            await put
        assert scene.lines.empty()

    play(test)


def test_an_idle_connection_is_closed_and_a_stream_has_no_bound_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(block_client, "_STREAM_IDLE_S", 0.01)
    monkeypatch.setattr(block_connection, "STALL_TIMEOUT_S", 0)

    async def test(scene: Scene) -> None:
        async def twice() -> None:
            for pieces in (body(b"abc"), body(b"abc", then=asyncio.Event())):
                await scene.client.put_stream(scene.url, BLOCK, pieces, 3, {})

        puts = asyncio.create_task(twice())
        line = await scene.lines.get()
        await line.store()
        await line.reader.readuntil(b"abc")
        await (await scene.kept()).until_ended()  # by now the first one would have been closed, too
        line.answer()
        await puts

    play(test)


@pytest.mark.parametrize("size", [2, 4])
def test_a_body_of_another_size_than_announced_fails(size: int) -> None:
    async def test(scene: Scene) -> None:
        with pytest.raises(IncompleteBody):
            await scene.put(body(b"a", b"bc"), size)
        await (await scene.lines.get()).until_ended()

    play(test)


@pytest.mark.parametrize(
    ("url", "shown", "error"),
    [
        ("", "x\r\n\r\nDELETE /blocks/7 HTTP/1.1", InvalidArgument),
        ("http://127.0.0.1:port", "x", Unavailable),
        ("http://a..b", "x", Unavailable),
        ("nowhere", "x", Unavailable),
    ],
)
def test_what_a_grant_may_hold_is_refused_before_anything_is_sent(url: str, shown: str, error: type[DfsError]) -> None:
    async def test(scene: Scene) -> None:
        scene.url = url or scene.url
        with pytest.raises(error):
            await scene.put(body(b"abc"), 3, {"X-DFS-Pass": shown})
        assert scene.lines.empty()

    play(test)
