"""A node that begins anew once, and sends itself the signal `SIGNAL` at the moment `MOMENT`. See test_signals.py."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Mapping

from aiohttp import web

from dfslib.runtime.hangup import Rereads
from dfslib.runtime.serving import RestartProcess


def _reach(moment: str) -> None:
    if os.environ["MOMENT"] == moment:
        os.environ["MOMENT"] = "past"
        os.kill(os.getpid(), signal.Signals[os.environ["SIGNAL"]])


class SignalledNode:
    def __init__(self, event_loop: str) -> None:
        self.event_loop = event_loop

    @classmethod
    def from_env(cls, env: Mapping[str, str]) -> SignalledNode:
        _reach("second start" if "AGAIN" in env else "first start")
        sys.addaudithook(lambda name, _: _reach(name))
        return cls(env["LOOP"])

    def app(self) -> web.Application:
        return web.Application()

    def rereads(self) -> Rereads:
        return {"nothing": lambda: None} if os.environ["REREADS"] else {}

    async def run_while_serving(self) -> None:
        if "AGAIN" in os.environ:
            print("serves again", flush=True)
            threading.Thread(target=_stop, daemon=True).start()
            return
        os.environ["AGAIN"] = "true"
        self._left_over = asyncio.create_task(_until_the_loop_ends())
        raise RestartProcess("for a test")


async def _until_the_loop_ends() -> None:
    try:
        await asyncio.Event().wait()
    finally:
        _reach("end of the loop")


def _stop() -> None:
    """The kernel may give a signal to any thread, while the main one waits for sockets."""
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
