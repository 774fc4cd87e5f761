"""The first process of the agent's container: `supervisor NAME DRIVER STATE_VOLUME PLUGIN_ARGUMENT...`.

The container's mounts end with this process, so it does little. It holds Docker's socket, runs the plugin on it, and
adopts the mount processes that outlive the plugin.

| when | it |
|---|---|
| the task has made this container the current one | takes over the socket, and keeps the plugin running |
| a newer container has taken the socket | stops the plugin, and removes the container after its last mount |
| the service is gone, and no container uses a volume | does the same |
| it gets SIGTERM, as when the engine stops | serves until no container uses a volume, flushes and exits |

Until the socket exists, Docker takes a DFS volume for a new local one. So this module imports little.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import logging
import os
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dfslib.errors import Unavailable
from dfslib.runtime.backoff import crash_delay_s
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import configure_logging, event
from dfslib.runtime.system import CLOCK, DISK
from dfslib.volumes.agent import layout
from dfslib.volumes.containers import containers_using
from dfslib.volumes.folder import Folder
from dfslib.volumes.processes import process_ids

if TYPE_CHECKING:
    from docker import APIClient

log = logging.getLogger("dfs.agent")

_STEP_S: Final = 0.5
_ENGINE_TIMEOUT_S: Final = 5
_LOOK_EVERY_S: Final = 5.0
_ORPHANED_S: Final = 15.0
"""How long the service must have had no container here. Swarm may remove a task's before it creates the next."""
_UNMOUNT_S: Final = 5.0
"""How long the plugin waits for Unmount calls after the last user. Docker retries each for 15 s if nobody answers."""
_FLUSH_S: Final = 20.0
"""How long a stopping container flushes after that. The cluster may have stopped with the same engine."""
_PR_SET_CHILD_SUBREAPER: Final = 36
_NO_ADDRESS: Final = b"npipe:///the-dfs-volume-agent-is-not-running\n"


class _Plugin:
    """Docker's socket, and the plugin's process. Requests wait in the socket while that process starts."""

    def __init__(self, path: Path, command: list[str]) -> None:
        self._path = path
        self._command = command
        self._listener: socket.socket | None = None
        self._inode = 0
        self._pid: int | None = None
        self._delay_s = 0.0
        self._start_s = float("-inf")
        """When the process was started, or may be started again after a crash."""

    @property
    def has_socket(self) -> bool:
        with contextlib.suppress(FileNotFoundError):
            return self._listener is not None and self._path.stat().st_ino == self._inode
        return False

    def serve(self) -> None:
        """Take the socket and start the plugin, unless that is done. Raises OSError."""
        if not self.has_socket:
            self.stop()
            self._listen()
        if self._pid is None and self._listener is not None and CLOCK.monotonic_s() >= self._start_s:
            self._start_s = CLOCK.monotonic_s()
            actions = [(os.POSIX_SPAWN_DUP2, self._listener.fileno(), 0)]
            self._pid = os.posix_spawn(self._command[0], self._command, os.environ, file_actions=actions)

    def _listen(self) -> None:
        """Replace the socket atomically. Docker ignores the subdirectory in which it is prepared."""
        new = self._path.with_suffix(".new") / "socket"
        new.parent.mkdir(0o700, exist_ok=True)
        new.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX)
        with contextlib.ExitStack() as undo:
            undo.enter_context(listener)
            listener.bind(str(new))
            listener.listen(socket.SOMAXCONN)
            new.chmod(0o600)
            self._inode = new.stat().st_ino
            new.replace(self._path)
            undo.pop_all()
        self._listener = listener
        log.info(event("serving Docker's socket", socket=self._path))

    def stop(self) -> None:
        """Give up the socket. The plugin finishes its requests, and its mount processes stay."""
        if self._listener is None:
            return
        if self.has_socket:
            self._path.unlink()
        self._listener.close()
        self._listener = None
        if self._pid is not None:
            os.kill(self._pid, signal.SIGTERM)
            self._pid = None

    def reap(self) -> bool:
        """Collect the processes that have ended, and return whether any is left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._pid:
                    log.error(event("the volume plugin has exited", status=os.waitstatus_to_exitcode(ended[1])))
                    self._delay_s = crash_delay_s(self._delay_s, CLOCK.monotonic_s() - self._start_s)
                    self._pid, self._start_s = None, CLOCK.monotonic_s() + self._delay_s
        except ChildProcessError:
            return False
        return True


class _Supervisor:
    def __init__(self, name: str, driver: str, state_volume: str, plugin: _Plugin) -> None:
        self._name = name
        self._state_volume = state_volume
        self._folder = Folder(layout.folder_of(driver))
        self._plugin = plugin
        self._is_stopping = False
        self._looked_s = self._wanted_s = self._used_s = CLOCK.monotonic_s()
        """When the engine was last asked for the service, when that last existed, and when a volume was last needed."""

    def stop(self) -> None:
        log.info(event("stopping once no container uses a volume"))
        self._is_stopping = True

    async def run(self) -> None:
        problem = ""
        while True:
            try:
                if await self._step():
                    return
                problem = ""
            except (Unavailable, OSError) as error:  # an exit would end the mounts
                if str(error) != problem:
                    problem = str(error)
                    log.warning(event("the agent cannot do its checks", reason=error))
            await asyncio.sleep(_STEP_S)

    async def _step(self) -> bool:
        """Act on the present state, as in the table above. Return whether to exit."""
        self._plugin.reap()
        is_leaving = self._is_stopping or self._looked_s - self._wanted_s >= _ORPHANED_S
        unused_s = await self._unused_s(is_leaving=is_leaving)
        is_done = is_leaving and (unused_s >= _UNMOUNT_S or not self._folder.mountpoints())
        if is_done:
            self._plugin.stop()
            _end_mount_processes()
        elif _is_current(self._name) or self._plugin.has_socket:
            self._plugin.serve()
        else:
            self._plugin.stop()
        has_processes = self._plugin.reap()
        if self._is_stopping:
            is_late = unused_s >= _UNMOUNT_S + _FLUSH_S
            if has_processes and is_late:
                log.error(event("exiting with unflushed data: the cluster does not answer", log=self._folder.log))
            return is_late or not has_processes
        if not has_processes and not self._plugin.has_socket:  # with it, a crashed plugin is about to be started again
            log.info(event("removing the container, which is no longer needed", container=self._name))
            await asyncio.to_thread(_remove_container, self._name)
        elif CLOCK.monotonic_s() - self._looked_s >= _LOOK_EVERY_S:
            await self._look_for_service()
        return False

    async def _unused_s(self, *, is_leaving: bool) -> float:
        """Return for how long the container has been leaving while no container of the host has used a volume."""

        def is_used() -> bool:
            return any(containers_using(path) for paths in self._folder.mountpoints().values() for path in paths)

        if not is_leaving or await asyncio.to_thread(is_used):
            self._used_s = CLOCK.monotonic_s()
        return CLOCK.monotonic_s() - self._used_s

    async def _look_for_service(self) -> None:
        """Raises Unavailable. An engine that does not answer counts as having the service."""
        exists = True
        try:
            exists = await asyncio.to_thread(_has_task, self._state_volume)
        finally:
            self._looked_s = CLOCK.monotonic_s()
            if exists:
                self._wanted_s = self._looked_s


def _is_current(name: str) -> bool:
    with contextlib.suppress(FileNotFoundError):
        return layout.CURRENT.read_text() == name
    return False


def _end_mount_processes() -> None:
    """Send SIGTERM to this container's mount processes, so that they wait for the cluster only to flush."""
    own = Path("/proc/self/cgroup").read_bytes()
    for pid in process_ids():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            folder = Path(f"/proc/{pid}")
            if (folder / "cgroup").read_bytes() == own and b"\0--mount-process\0" in (folder / "cmdline").read_bytes():
                os.kill(pid, signal.SIGTERM)


@contextlib.contextmanager
def _engine() -> Iterator[APIClient]:
    import docker.errors  # takes longer than everything before the socket listens

    try:
        with docker.APIClient(f"unix://{layout.ENGINE_SOCKET}", "auto", _ENGINE_TIMEOUT_S) as engine:
            yield engine
    except (docker.errors.DockerException, OSError) as error:
        raise Unavailable("the Docker engine does not answer") from error


def _has_task(state_volume: str) -> bool:
    """Return whether the service has a container here. Swarm keeps stopped ones until the service is removed."""
    with _engine() as engine:
        found = engine.containers(all=True, filters={"volume": state_volume})
    return any(layout.DRIVER_LABEL not in (one["Labels"] or {}) for one in found)


def _remove_container(name: str) -> None:
    with _engine() as engine:
        engine.remove_container(name, force=True)


def _make_absence_fail_fast(driver: str) -> None:
    """Give the host a plugin specification that Docker uses only while the socket is missing, and cannot connect to.

    A starting engine looks up each of its volumes before it starts any container, including this one. It would wait
    15 s for the plugin at each, one after the other. An address of a kind that Linux does not have fails at once.
    """
    path = layout.HOST_ROOT / f"etc/docker/plugins/{driver}.spec"
    try:
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            DISK.replace_file(path, _NO_ADDRESS)
    except OSError as error:
        log.warning(event("Docker's start will wait 15 s for each DFS volume", reason=error))


async def _run(supervisor: _Supervisor) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, supervisor.stop)
    await supervisor.run()


def main(name: str, driver: str, state_volume: str, *plugin_arguments: str) -> None:
    configure_logging("INFO")
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) != 0:
        raise OSError(ctypes.get_errno(), "cannot adopt the mount processes")
    layout.folder_of(driver).chmod(0o700)  # as with Docker's own volumes, the host's users must not enter them
    path = layout.PLUGINS / f"{driver}.sock"
    plugin = _Plugin(path, [*command_of("dfs"), *plugin_arguments, "--socket", str(path), "--in-agent"])
    if _is_current(name):
        plugin.serve()
    _make_absence_fail_fast(driver)
    try:
        asyncio.run(_run(_Supervisor(name, driver, state_volume, plugin)))
    finally:
        plugin.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
