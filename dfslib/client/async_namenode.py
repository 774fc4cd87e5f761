"""`AsyncNameNode`: `HttpNameNode` for programs with an event loop. Every method of that is one here, to be awaited."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from functools import partial
from types import TracebackType
from typing import IO, Any, Final, Self

from dfslib.client.async_transport import AsyncTransport
from dfslib.client.namenode import HttpNameNode
from dfslib.client.suspending import run
from dfslib.client.watching import Event, Watch
from dfslib.runtime.shown_token import TokenSource

_ITERATORS: Final = frozenset({"read_many", "scandir", "walk"})
_IN_THREADS: Final = frozenset(
    {"backup", "check_backup", "copy_tree", "copy_within", "cp", "download", "get", "put", "restore", "upload"}
)
"""These read and write local files, and most have threads of their own."""
_END: Final = object()


class _Core(HttpNameNode):
    transport_kind = AsyncTransport


class AsyncNameNode:
    """A DFS cluster, by the URL of its namenode.

        async with AsyncNameNode("http://localhost:8180/") as dfs:
            await dfs.write_text("/hello", "Hello, world!")
            async for folder, folders, files in dfs.walk("/"):
                print(folder, files)
            async with dfs.open("/hello") as file:
                print(await file.read())

    Methods, arguments, results and errors are those of `HttpNameNode`. Any number of calls may be under way at once.
    """

    def __init__(
        self, url: str = "http://localhost:8180/", timeout_s: float = 30.0, token: TokenSource | None = None
    ) -> None:
        """As `HttpNameNode`. Connects to nothing yet."""
        self._core = _Core(url, timeout_s, token=token)
        transport = self._core.transport
        assert isinstance(transport, AsyncTransport)
        self._transport = transport

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections. The object stays usable."""
        await self._transport.end()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.url!r})"

    @property
    def url(self) -> str:
        """Of the namenode that is asked now."""
        return self._core.url

    def open(self, path: Any, mode: str = "r", **how: Any) -> Opening:
        """As `HttpNameNode.open`: `async with dfs.open(path) as file`, or `file = await dfs.open(path)`."""
        self._transport.begin()
        return Opening(partial(self._core.open, path, mode, **how))

    def watch(self, path: Any = "/", after: str | None = None) -> AsyncWatch:
        """As `HttpNameNode.watch`, for `async for`. It begins with the first event that is waited for, or where it is
        entered: `async with dfs.watch(path) as events`."""
        self._transport.begin()
        return AsyncWatch(Watch(self._transport, path, after))

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._core, name)
        if name.startswith("_") or not callable(method):
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

        def call(*arguments: Any, **named: Any) -> Awaitable[Any] | AsyncIterator[Any]:
            self._transport.begin()
            if name in _ITERATORS:
                return _iterate(method(*arguments, **named))
            if name in _IN_THREADS:
                return asyncio.to_thread(method, *arguments, **named)
            return run(method, *arguments, **named)

        return call

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *(name for name in dir(HttpNameNode) if not name.startswith("_"))})


class Opening:
    """A file that is opened when it is awaited, or entered."""

    def __init__(self, open_file: Callable[[], IO[Any]]) -> None:
        self._open = open_file
        self._file: IO[Any] | None = None

    def __await__(self) -> Generator[Any, None, AsyncFile]:
        return self._opened().__await__()

    async def _opened(self) -> AsyncFile:
        self._file = await run(self._open)
        return AsyncFile(self._file)

    async def __aenter__(self) -> AsyncFile:
        return await self._opened()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """What was written appears, or after an exception does not."""
        assert self._file is not None
        await run(self._file.__exit__, kind, error, trace)


class AsyncWatch(AsyncIterator[Event]):
    """Events as they come, without an end."""

    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    @property
    def position(self) -> str:
        """Behind all events that were given."""
        return self._watch.position

    async def __aenter__(self) -> Self:
        await run(self._watch.begin)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        await run(self._watch.close)

    async def __anext__(self) -> Event:
        event: Event | None = await run(next, self._watch, None)
        if event is None:
            raise StopAsyncIteration
        return event


class AsyncFile:
    """A file object whose methods are awaited; `async for` gives its lines."""

    def __init__(self, file: IO[Any]) -> None:
        self._file = file

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._file, name)
        return partial(run, attribute) if callable(attribute) else attribute

    def __aiter__(self) -> AsyncIterator[Any]:
        return _iterate(self._file)


async def _iterate(items: Iterator[Any]) -> AsyncIterator[Any]:
    while (item := await run(next, items, _END)) is not _END:
        yield item
