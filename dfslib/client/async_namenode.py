"""`AsyncNameNode`: the asyncio version of `HttpNameNode`, with the same methods."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from functools import partial
from types import TracebackType
from typing import IO, Any, Final, Self

from dfslib.client.async_transport import AsyncTransport
from dfslib.client.namenode import HttpNameNode
from dfslib.client.suspending import run, run_in_thread
from dfslib.client.watching import Event, Watch
from dfslib.runtime.shown_token import TokenSource

_ITERATORS: Final = frozenset({"read_many", "scandir", "walk"})
_IN_THREADS: Final = frozenset(
    {
        "add_user", "backup", "check_backup", "copy_tree", "copy_within", "cp", "download", "export_config", "get",
        "import_config", "import_s3", "import_users", "put", "restore", "upload",
    }
)  # fmt: skip
"""These methods do blocking local file I/O, and most start threads of their own."""
_END: Final = object()


class _Core(HttpNameNode):
    transport_kind = AsyncTransport


class AsyncNameNode:
    """An asyncio client for the DFS cluster whose namenode is at `url`.

        async with AsyncNameNode("http://localhost:8180/") as dfs:
            await dfs.write_text("/hello", "Hello, world!")
            async for folder, folders, files in dfs.walk("/"):
                print(folder, files)
            async with dfs.open("/hello") as file:
                print(await file.read())

    Methods, arguments, results and errors are those of `HttpNameNode`. Any number of calls may run concurrently.
    """

    def __init__(
        self, url: str = "http://localhost:8180/", timeout_s: float = 30.0, token: TokenSource | None = None
    ) -> None:
        """Create an asyncio client for the namenode at `url`, without connecting yet. See `HttpNameNode` for the
        arguments.
        """
        self._core = _Core(url, timeout_s, token=token)
        transport = self._core.transport
        assert isinstance(transport, AsyncTransport)
        self._transport = transport

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections. The object stays usable."""
        await self._transport.end()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.url!r})"

    @property
    def url(self) -> str:
        """The URL of the namenode currently in use."""
        return self._core.url

    def open(self, path: Any, mode: str = "r", **how: Any) -> Opening:
        """Open a file like `HttpNameNode.open`: `async with dfs.open(path) as file`, or `await dfs.open(path)`."""
        self._transport.begin()
        return Opening(partial(self._core.open, path, mode, **how))

    def watch(self, path: Any = "/", after: str | None = None) -> AsyncWatch:
        """Watch a path like `HttpNameNode.watch`, for use with `async for`.

        Watching starts when the first event is awaited, or on entering `async with dfs.watch(path) as events`.
        """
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
                return run_in_thread(partial(method, *arguments, **named))
            return run(method, *arguments, **named)

        return call

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *(name for name in dir(HttpNameNode) if not name.startswith("_"))})


class Opening:
    """The result of `AsyncNameNode.open`. Opens the file when it is awaited or used in `async with`."""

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
        """Close the file and upload what was written, or discard it if the `async with` block raised an exception."""
        assert self._file is not None
        await run(self._file.__exit__, kind, error, trace)


class AsyncWatch(AsyncIterator[Event]):
    """An endless async iterator over change events."""

    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    @property
    def position(self) -> str:
        """The position after the last event returned. Pass it to `watch` as `after` to resume."""
        return self._watch.position

    async def __aenter__(self) -> Self:
        await run(self._watch.begin)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await run(self._watch.close)

    async def __anext__(self) -> Event:
        event: Event | None = await run(next, self._watch, None)
        if event is None:
            raise StopAsyncIteration
        return event


class AsyncFile:
    """A file object with awaitable methods. `async for` yields its lines."""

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
