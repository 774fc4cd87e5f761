"""Runs one node: its application on a socket, until SIGTERM or SIGINT, then a graceful stop."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import gc
import logging
import signal
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Final, Protocol

from aiohttp import web

from dfslib.errors import DfsError
from dfslib.runtime.connections import CONNECTIONS, Connections, descriptors, tell_seldom_of_failed_accepts
from dfslib.runtime.hangup import Rereads, read_again
from dfslib.runtime.http_server import LAST_S, HttpServer
from dfslib.runtime.logs import event
from dfslib.runtime.server_certificates import servers_alone
from dfslib.runtime.server_signals import ServerSignals
from dfslib.runtime.tls import ServerTls
from dfslib.wire import routes
from dfslib.wire.servers import identity
from dfslib.wire.versions import Role

log = logging.getLogger("dfs.server")

READ_BUFFER_BYTES = 1 << 20
"""How much of a body may wait in memory; at aiohttp's 64 KiB a fast upload stops and starts all the time."""
_SWITCH_S = 0.0005
"""A thread that computes gives the interpreter back to the event loop after so long, several times in each request:
with Python's 5 ms, a HEAD took 20 ms while the metadata's thread was busy."""
_YOUNG_OBJECTS = 5000
"""Cycles are looked for when there are so many more objects. With Python's 700, some requests under way are enough for
that: it took 4 % of a busy namenode's time, and found next to none."""
_HEAD_S = 75.0
"""A connection without a request under way is closed behind this time, also where a head is on its way. Not where a
node's own protocol stands before the framework, which then does not know of all requests."""
_MOMENT_S: Final = 0.1
"""For requests to end that have been asked to."""
_DISCARD_S = 30.0
"""What a refused request still sends is read for so long, and dropped: a client that sends all before it reads would
find its connection reset, and never see the answer (RFC 9112, 9.6)."""


class StartAgain(Exception):
    """Raised by `run_while_serving`: the process is to stop, and then to begin anew. Requests that run are not waited
    for, since what they would answer is not true any more, unless it `is_in_order`: then it stops as at SIGTERM."""

    def __init__(self, reason: str, *, is_in_order: bool = False) -> None:
        super().__init__(reason)
        self.is_in_order = is_in_order


class Node(Protocol):
    """What `DFS_NODE_CLASS` names. All but `from_env` and `app` may be left out."""

    role: ClassVar[Role]
    """What its answers say that it is (wire/servers.py)."""
    event_loop: ClassVar[str]
    """`uvloop`, or `asyncio` (the default) whose `sendfile` is real."""
    extra_ports: Sequence[tuple[str | None, int]]
    """Further hosts and ports on which the same application is served. A port with a host accepts connections only on
    that host's network interfaces; None stands for the server's own host, without that limit."""

    @classmethod
    def from_env(cls, env: Mapping[str, str]) -> Node:
        """The node as its variables say. Raises ConfigError; touches nothing."""
        ...

    def app(self) -> web.Application:
        """The application, made in the event loop. What runs beside it starts and stops in its cleanup_ctx."""
        ...

    async def run_while_serving(self) -> None:
        """Runs from when the socket accepts until it is cancelled at SIGTERM. Whatever it raises ends the
        process: DfsError and OSError with one line, anything else with its traceback, both with status 1; StartAgain
        has it begin anew, with the same arguments and variables."""
        ...

    async def until_ready(self) -> None:
        """Return when it is of use, where that takes more than a socket that accepts."""
        ...

    async def successor(self) -> web.Application:
        """Return, once, the application that takes the place of the first one: connections that are made from then on
        are its. What it raises ends the process, as with `run_while_serving`."""
        ...

    def connection(self, inner: asyncio.Protocol) -> asyncio.Protocol:
        """The protocol for a connection, of which `inner` is the framework's."""
        ...

    def serve_own_connections(self, protocol: Callable[[], asyncio.Protocol]) -> None:
        """Called before the application starts: `protocol` serves a socket that the node has made itself as one that
        was accepted, without TLS."""
        ...

    async def before_stop(self) -> None:
        """Called at SIGTERM while the socket still accepts: tell others to go elsewhere. What it takes is a part of
        the time to stop."""
        ...

    def rereads(self) -> Rereads:
        """The files that it reads again at SIGHUP; asked for behind `app`."""
        ...


def tune_malloc() -> None:
    """Tell glibc to keep freed buffers rather than map and unmap one for each chunk of a body.

    Untuned, receiving a body costs three times the CPU time, in page faults (mallopt(3)).
    """
    with contextlib.suppress(OSError, AttributeError):  # not glibc
        mallopt = ctypes.CDLL("libc.so.6").mallopt
        for option, value in ((-3, 64 << 20), (-1, 256 << 20), (-2, 16 << 20)):  # MMAP_, TRIM_THRESHOLD, TOP_PAD
            mallopt(option, value)


def tune_interpreter() -> None:
    """For a process that serves requests: its memory, the turns of its threads, and its collector of cycles."""
    tune_malloc()
    sys.setswitchinterval(_SWITCH_S)
    gc.set_threshold(_YOUNG_OBJECTS)


def serve(
    node: Node,
    host: str,
    port: int,
    stop_timeout_s: float,
    on_serving: Callable[[], None],
    tls: ServerTls | None,
    signals: ServerSignals,
) -> None:
    """Serve until SIGTERM or SIGINT; `on_serving` is called when the socket accepts, and the node is ready. `tls`: None
    for plain HTTP. Raises OSError where the address cannot be had, DfsError where the node cannot start, StartAgain
    where the process is to begin anew."""
    tune_interpreter()
    factory = None
    if getattr(node, "event_loop", "asyncio") == "uvloop":
        import uvloop  # only the nodes that ask for it need it installed

        factory = uvloop.new_event_loop

    def started() -> None:
        _freeze()
        on_serving()

    with asyncio.Runner(loop_factory=factory) as runner:
        tell_seldom_of_failed_accepts(runner.get_loop())
        runner.run(serve_in_loop(node, host, port, stop_timeout_s, started, tls, stop=asyncio.Event(), signals=signals))


def _freeze() -> None:
    """What is there now stays: looking at it again and again would stop everybody for some 40 ms."""
    gc.collect()
    gc.freeze()


async def serve_in_loop(
    node: Node,
    host: str,
    port: int,
    stop_timeout_s: float,
    on_serving: Callable[[], None] = lambda: None,
    tls: ServerTls | None = None,
    *,
    stop: asyncio.Event,
    signals: ServerSignals | None = None,
) -> None:
    """As `serve`, within the event loop that runs, until `stop` is set. `signals`: None where they are for others."""
    if signals is not None:
        await signals.at_stop(stop.set)
    app = node.app()
    if signals is not None:
        files = {**(tls.rereads() if tls is not None else {}), **(node.rereads() if hasattr(node, "rereads") else {})}
        signals.at_hangup(partial(read_again, files) if files else None)
    headers = {routes.HEADER_SERVER: identity(node.role)} if hasattr(node, "role") else {}

    async def say_who_it_is(_: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(headers)

    connections = Connections.for_descriptors(descriptors())
    own = getattr(node, "connection", None)

    def runner_of(app: web.Application) -> HttpServer:
        app.on_response_prepare.append(say_who_it_is)
        if tls is not None and tls.files.mutual and hasattr(node, "role"):
            app.middlewares.insert(0, servers_alone(node.role))
        app.middlewares.insert(0, connections.middleware)
        app[CONNECTIONS] = connections
        return HttpServer(
            app,
            lambda inner: connections.front(own(inner) if own else inner),
            headers,
            stop_timeout_s,
            **({} if own else {"keepalive_timeout": _HEAD_S}),
            access_log=None,
            read_bufsize=READ_BUFFER_BYTES,
            auto_decompress=False,
            lingering_time=_DISCARD_S,
            max_line_size=routes.MAX_LINE_BYTES,
            max_field_size=routes.MAX_HEADER_BYTES,
        )

    runner = runner_of(app)
    if hasattr(node, "serve_own_connections"):
        node.serve_own_connections(runner.protocol)

    async def succeed() -> None:
        following = runner_of(await node.successor())
        try:
            await following.setup()
        except BaseException:
            await following.cleanup()
            raise
        runner.next = following

    async def tell_when_ready() -> None:
        await node.until_ready()
        on_serving()

    try:
        await runner.setup()
        for extra_host, extra_port in getattr(node, "extra_ports", ()):
            await runner.listen(extra_host or host, extra_port, tls, is_confined=extra_host is not None)
        await runner.listen(host, port, tls)
        work = [node.run_while_serving] if hasattr(node, "run_while_serving") else []
        if hasattr(node, "until_ready"):
            work.append(tell_when_ready)
        else:
            on_serving()
        log.info(event("serving", node=type(node).__name__, host=host, port=port, tls=tls is not None))
        await _run_until(stop, [*work, succeed] if hasattr(node, "successor") else work)
        log.info(event("stopping", node=type(node).__name__))
        if hasattr(node, "before_stop"):
            end_s = asyncio.get_running_loop().time() + stop_timeout_s
            await node.before_stop()
            runner.hurry(max(end_s - asyncio.get_running_loop().time(), LAST_S))
    except StartAgain as again:
        if not again.is_in_order:
            runner.hurry(_MOMENT_S)
        try:
            await runner.cleanup()
        except Exception as error:
            told = event("stopped badly", reason=error, action="the process begins anew all the same")
            log.exception(told, exc_info=not isinstance(error, DfsError | OSError))  # a traceback is for a bug
        if not stop.is_set():  # SIGTERM may have come while requests were waited for
            raise
    except BaseException:
        await runner.cleanup()
        raise
    else:
        await runner.cleanup()
    log.info(event("stopped", node=type(node).__name__))


async def _run_until(stop: asyncio.Event, work: Sequence[Callable[[], Coroutine[Any, Any, None]]]) -> None:
    """Wait for `stop`, with the node's own work beside; raise what that raises. It may also end by itself."""
    stopped = asyncio.create_task(stop.wait())
    running: set[asyncio.Task[None]] = {asyncio.create_task(one()) for one in work}
    try:
        while not stop.is_set():
            done, _ = await asyncio.wait({stopped, *running}, return_when=asyncio.FIRST_COMPLETED)
            if stop.is_set():
                return
            for task in done - {stopped}:
                running.discard(task)
                await task
    finally:
        for task in (stopped, *running):
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task


async def serve_unix(app: web.Application, path: Path, stop_signals: Sequence[signal.Signals]) -> None:
    """Serve an application on a unix socket, for root alone, until one of the signals comes. Raises OSError."""
    stop = asyncio.Event()
    for number in stop_signals:
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    try:
        path.unlink(missing_ok=True)  # of a process that was killed
        await web.UnixSite(runner, str(path)).start()
        path.chmod(0o600)
        await stop.wait()
    finally:
        await runner.cleanup()
        path.unlink(missing_ok=True)
