"""Reports the death of a mount's process to the namenode, so that nobody waits for its leases and locks.

A shell reads a pipe from the mount, which writes one line for each connection: the URL, the session and the token. The
pipe ends with the mount's process. The shell then runs this module with the last line on its
standard input. So an idle watchdog costs a shell and not an interpreter, and the token is on no command line.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import subprocess
import sys
from contextlib import suppress
from typing import Final

import aiohttp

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


class Watchdog:
    """Runs the watchdog shell. `url` is the namenode URL, or list of URLs, that the mount was given."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._line = ""
        self._process: subprocess.Popen[bytes] | None = None
        try:
            self._process = subprocess.Popen(
                ["/bin/sh", "-c", _SCRIPT, "dfs-mount-watchdog", *command_of(__name__)],
                stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, cwd="/",
                start_new_session=True,
            )  # fmt: skip
        except OSError as error:  # as in an image without a shell
            log.warning(event("cannot start the watchdog: others will wait for this mount if it dies", reason=error))

    def watch(self, session: str, token: str) -> None:
        """Report this session if the process dies."""
        line = json.dumps([self._url, session, token])
        if self._process is None or line == self._line:
            return
        self._line = line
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


if __name__ == "__main__":
    sys.exit(0 if asyncio.run(report_death(*json.loads(sys.stdin.readline()))) else 1)
