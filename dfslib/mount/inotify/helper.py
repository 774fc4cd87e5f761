"""Runs the helper process (calls.py) while there is work for it.

It is not a thread, because a thread that waits for its own process's mount would keep that process from dying.
It holds the mount only for moments, because an unmounted file system lives on until its last user is gone.
"""

from __future__ import annotations

import asyncio
import errno
import json
import math
import os
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from dfslib.errors import Unavailable
from dfslib.model import InodeId
from dfslib.mount.inotify import calls
from dfslib.mount.inotify.responder import Responder, Script
from dfslib.runtime.checkout import command_of
from dfslib.runtime.mount_table import is_writable, mounted

_CALL_S: Final = 10.0
"""The limit of one call. It can wait for a directory's lock, or in a lookup for the cluster."""
_HOLD_S: Final = calls.RELEASE_S / 2
"""After this time the mount is released and opened again, which fails if it has been unmounted."""
_DIRECTORIES_MAX: Final = 256
"""The most directories that it keeps open."""
_PAUSE_S: Final = 1.0
"""How long it leaves a user's mount alone after a flush, with which `dfs umount` begins."""
_IDLE_S: Final = 60.0
_EXIT_S: Final = 2.0
_EXIT_POLL_S: Final = 0.005


class Helper:
    """One task at a time may use it. Its methods raise Unavailable if the process or the mount cannot be used."""

    def __init__(self, responder: Responder, mountpoint: Path, device: str) -> None:
        self._responder = responder
        self._mountpoint = mountpoint.absolute()
        self._device = device
        self._loop = asyncio.get_running_loop()
        self._process: subprocess.Popen[bytes] | None = None
        self._channel: socket.socket | None = None
        self._attached_s: float | None = None
        self._entered: set[InodeId] = set()
        self._last_paths: dict[InodeId, bytes] = {}
        self._needs_writable_copy = False
        self._used_s = self._paused_until_s = -math.inf
        responder.on_flush = self._pause

    def _pause(self) -> None:
        if os.geteuid() != 0:  # it has no private copy of the mount
            self._paused_until_s = self._loop.time() + _PAUSE_S

    async def enter(self, paths: dict[InodeId, bytes]) -> int:
        """Open the mount and these directories for the next calls. Return 0, or the errno of a path."""
        now_s, self._last_paths = self._loop.time(), paths
        if now_s < self._paused_until_s:
            await self.release()
            await asyncio.sleep(self._paused_until_s - now_s)
        if self._attached_s is None or now_s > self._attached_s + _HOLD_S or len(self._entered) > _DIRECTORIES_MAX:
            await self._attach()
        for directory, path in paths.items():
            if directory not in self._entered:
                if code := await self._send(Script(may_look=True), "enter", directory, path):
                    return code
                self._entered.add(directory)
        return 0

    async def call(self, script: Script, method: str, *arguments: int | bytes) -> int:
        """Run a method of `Calls` after `enter`, and return its errno or 0. After a failure, enter again."""
        code = await self._send(script, method, *arguments)
        if code == errno.EROFS:
            await self._unlock()
            code = await self.enter(self._last_paths) or await self._send(script, method, *arguments)
        if code:
            self._entered.clear()  # a path may have led to another directory
        return code

    async def _attach(self) -> None:
        self._attached_s = None
        self._entered.clear()
        arguments = os.fsencode(self._mountpoint), self._responder.hidden_name, self._needs_writable_copy
        if code := await self._send(Script(may_look=True), "attach", *arguments):
            raise Unavailable(f"cannot open the mount at its mount point: {os.strerror(code)}")
        self._attached_s = self._loop.time()

    async def _unlock(self) -> None:
        """Make a read-only mount writable for the helper alone."""
        if os.geteuid() != 0:
            raise Unavailable("only root can raise events on a read-only mount")
        number = await asyncio.to_thread(_mount_id_at, self._mountpoint)
        self._needs_writable_copy = True
        self._responder.is_read_only = lambda: not is_writable(number, self._device)
        await self._attach()
        if code := await self._send(Script(), "unlock"):
            raise Unavailable(f"cannot raise events on a read-only mount: {os.strerror(code)}")

    async def release(self) -> None:
        """Close the mount, and end the process if it has been idle for long."""
        if self._attached_s is not None:
            self._attached_s = None
            await self._send(Script(), "detach")
        elif self._loop.time() > self._used_s + _IDLE_S:
            await self.stop()

    async def stop(self) -> None:
        """End the process. One that is stuck on a kernel lock stays known, and all its requests are refused."""
        if (process := self._process) is None:
            return
        self._kill()
        with suppress(TimeoutError):
            async with asyncio.timeout(_EXIT_S):
                while process.poll() is None:  # noqa: ASYNC110
                    await asyncio.sleep(_EXIT_POLL_S)
                self._process = self._responder.pid = None

    def _kill(self) -> None:
        assert self._process is not None
        self._attached_s = None
        if self._channel is not None:
            self._channel.close()
            self._channel = None
            self._process.kill()
        if self._process.returncode is not None:  # `kill` reaps a process that has died
            self._responder.pid = None

    async def _start(self) -> socket.socket:
        await self.stop()
        if self._process is not None:
            raise Unavailable("the previous helper process is still waiting for a locked directory")
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                self._process = subprocess.Popen(  # noqa: ASYNC220  # asyncio would reap it unnoticed
                    command_of(calls.__name__),
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno(),
                    cwd="/",
                    start_new_session=True,
                )
            except OSError as error:
                ours.close()
                raise Unavailable(f"cannot start the helper process: {error}") from error
        ours.setblocking(False)
        self._responder.pid, self._channel = self._process.pid, ours
        return ours

    async def _send(self, script: Script, method: str, *arguments: int | bytes) -> int:
        channel = self._channel or await self._start()
        words = [one.decode("latin-1") if isinstance(one, bytes) else one for one in arguments]
        script.looked_up.clear()
        self._responder.script, answer = script, b""
        try:
            with suppress(OSError):  # including the timeout
                async with asyncio.timeout(_CALL_S):
                    await self._loop.sock_sendall(channel, f"{json.dumps([method, *words])}\n".encode())
                    answer = await self._loop.sock_recv(channel, 16)
        finally:
            self._responder.script, self._used_s = Script(), self._loop.time()
            if not answer:
                self._kill()
        if not answer:
            await self.stop()
            raise Unavailable(f"the helper process has ended, or has not answered for {_CALL_S:g} s")
        return int(answer)


def _mount_id_at(mountpoint: Path) -> int:
    with mounted(mountpoint) as found:
        return -1 if found is None else found.mount_id
