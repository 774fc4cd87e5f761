"""Acts when a mount's process dies: reports that to the namenode, so that nobody waits for its leases and locks, and
starts the successor of a background mount.

A shell reads a pipe from the process, which writes a line of `_Orders` whenever they change. The pipe ends with the
process. The shell then runs this module with the last line on its standard input. So an idle watchdog costs a shell and
not an interpreter, and the tokens are on no command line.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Final

import aiohttp
import msgspec

from dfslib.errors import DfsError, Stale
from dfslib.peer.session.dialer import CONNECT_TIMEOUT_S, Dialer
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import event
from dfslib.runtime.shown_token import ShownToken
from dfslib.runtime.tls import ClientTls
from dfslib.server_urls import full_urls
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire.session import Failure, Hello, decode_from_namenode, encode

log = logging.getLogger("dfs.mount")

_SCRIPT: Final = """
trap '' HUP INT TERM
last=
while IFS= read -r line; do last=$line; done
[ -z "$last" ] || printf '%s\\n' "$last" | "$@"
"""
"""The shell ignores the signals that a service manager sends to clean up a dead mount's remaining processes."""
_ATTEMPTS: Final = 5
"""One a second, which outlasts a failover. After that the session ends when its grace time does."""


class Successor(msgspec.Struct, frozen=True):
    """The command that replaces this process if it dies, and the directory to run it in."""

    command: list[str]
    directory: str


class _Orders(msgspec.Struct):
    """`sessions` has the URL, id and token of each session."""

    sessions: list[tuple[str, str, str]]
    successor: Successor | None


class Watchdog:
    """Runs one watchdog shell for all mounts of this process."""

    def __init__(self) -> None:
        self._sessions: dict[object, tuple[str, str, str]] = {}
        self._successor: Successor | None = None
        self._process: subprocess.Popen[bytes] | None = None
        try:
            self._process = subprocess.Popen(
                ["/bin/sh", "-c", _SCRIPT, "dfs-mount-watchdog", *command_of(__name__)],
                stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, cwd="/",
                start_new_session=True,
            )  # fmt: skip
        except OSError as error:  # as in an image without a shell
            log.warning(event("cannot start the watchdog: others will wait for this mount if it dies", reason=error))

    def watch(self, mount: object, url: str, session: str, token: str) -> None:
        """Report a mount's session if the process dies. `url` is its namenode URL, or list of URLs."""
        if self._sessions.get(mount) != (url, session, token):
            self._sessions[mount] = url, session, token
            self._write()

    def forget(self, mount: object) -> None:
        """Stop watching a mount that has ended."""
        if self._sessions.pop(mount, None) is not None:
            self._write()

    def set_successor(self, successor: Successor | None) -> None:
        if self._successor != successor:
            self._successor = successor
            self._write()

    def _write(self) -> None:
        if self._process is None:
            return
        line = json.dumps(msgspec.to_builtins(_Orders(list(self._sessions.values()), self._successor)))
        assert self._process.stdin is not None
        try:
            os.write(self._process.stdin.fileno(), f"{line}\n".encode())
        except OSError as error:
            log.warning(event("the watchdog is gone: others will wait for this mount if it dies", reason=error))

    def close(self) -> None:
        """Stop the watchdog without a report, on a clean shutdown."""
        if self._process is not None:
            with self._process:
                self._process.kill()


async def report_death(url: str, session: str, token: str) -> bool:
    """End a dead mount's session. Returns whether a namenode has answered."""
    dialing = Dialer(ShownToken(token or str, full_urls(url)), ClientTls.of_environment())
    dialing.start()
    try:
        for _ in range(_ATTEMPTS):
            for one in full_urls(url):
                with suppress(DfsError, OSError, aiohttp.ClientError):
                    if await _greet(dialing, one.rstrip("/"), session):
                        return True
            await asyncio.sleep(1)
        return False
    finally:
        await dialing.close()


async def _greet(dialing: Dialer, url: str, session: str) -> bool:
    """Ask to resume the session that is reported dead: the namenode ends it, refuses that, and begins no new one."""
    async with await dialing.open(url) as socket, asyncio.timeout(CONNECT_TIMEOUT_S):
        await socket.send_bytes(encode(Hello(PROTOCOL_VERSION, "watchdog", session, dead=[session])))
        answer = await socket.receive()
    if answer.type is not aiohttp.WSMsgType.BINARY:
        return False
    refusal = decode_from_namenode(answer.data)
    return isinstance(refusal, Failure) and refusal.error == Stale.code


async def _report_all(sessions: list[tuple[str, str, str]]) -> bool:
    return all(await asyncio.gather(*(report_death(*one) for one in sessions)))


def _become(successor: Successor) -> None:
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)  # the shell ignores them, and that is inherited
    with suppress(OSError):  # it matters only for relative paths in variables
        os.chdir(successor.directory)
    os.execv(successor.command[0], successor.command)


def _carry_out(orders: _Orders) -> bool:
    try:
        return asyncio.run(_report_all(orders.sessions))
    finally:
        if orders.successor is not None:
            _become(orders.successor)


if __name__ == "__main__":
    # msgspec's own JSON has no place for the surrogates that stand for bytes of a path that are not UTF-8.
    sys.exit(0 if _carry_out(msgspec.convert(json.loads(sys.stdin.readline()), _Orders)) else 1)
