"""The directory in which restic works: a DFS mount at `files`, and `config.json` beside it.

Its path is fixed for each cluster and job, and only root can enter it. A lock admits one process. The mount's process
shares that lock and ends with its parent, so the next run finds at most a dead mount, which mounting removes.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from dfslib.client.transport import Transport
from dfslib.offsite.repository import CONFIG, FILES
from dfslib.runtime.boot import boot_id
from dfslib.runtime.checkout import command_of
from dfslib.runtime.mount_table import device_at
from dfslib.runtime.parent_death import die_with

FOLDER: Final = Path("/run/dfs-offsite")
_LOCK_WAIT_S: Final = 5.0
"""The mount of a run that was just killed takes a moment to end."""
_OUTAGE_S: Final = 300
"""How long the mount waits for the cluster, so that a run outlasts a restart."""
_MOUNT_S: Final = 120.0
_FLUSH_S: Final = 2 * _OUTAGE_S
_ABORT_S: Final = 10.0
_STEP_S: Final = 0.05
_LOG_TAIL: Final = 500
_BUSY: Final = "another process on this host is running this job or restore: try again when it has ended"


def require_root() -> None:
    """Raise OSError unless this process can mount DFS, read every file and set every owner."""
    if sys.platform != "linux" or os.geteuid() != 0:
        raise OSError(errno.EPERM, "off-site runs need root on Linux, to mount DFS and keep the owners of files")


class Workspace:
    """A locked workspace. `runner` identifies its lock among those of all hosts."""

    def __init__(self, path: Path, lock: int) -> None:
        self.path: Final = path
        self._lock = lock
        self._config = path / CONFIG
        found = os.fstat(lock)
        self.runner: Final = f"{boot_id()}:{found.st_dev}:{found.st_ino}"

    @contextlib.contextmanager
    def config_file(self) -> Iterator[BinaryIO]:
        """Yield an empty file for the configuration, which has secrets. It is removed afterwards."""
        try:
            with open(self._config, "w+b", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                yield file
        finally:
            self._config.unlink(missing_ok=True)

    @contextlib.contextmanager
    def mounted(self, transport: Transport, directory: str, arguments: Sequence[str]) -> Iterator[Path]:
        """Mount a directory of the cluster at FILES, with further arguments for `dfs mount`.

        Raises OSError at the end unless the mount has lasted, and has stored all that was written. restic takes files
        that vanish with their mount for deleted ones.
        """
        mountpoint, log = self.path / FILES, self.path / "mount.log"
        with contextlib.suppress(FileExistsError):
            mountpoint.mkdir()
        dead = device_at(mountpoint)
        command = [*command_of("dfs"), "mount", "-f", f"-otimeout={_OUTAGE_S}", f"--subdir={directory}", *arguments]
        token = {"DFS_TOKEN": transport.token(), "DFS_TOKEN_FILE": ""}
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*command, str(mountpoint), ",".join(transport.urls)],
                stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=os.environ | token, cwd="/",
                pass_fds=[self._lock], start_new_session=True,
                preexec_fn=partial(die_with, os.getpid(), gracefully=True),
            )  # fmt: skip
        try:
            deadline_s = time.monotonic() + _MOUNT_S
            while not _is_served(mountpoint, dead):
                if process.poll() is not None or time.monotonic() > deadline_s:
                    raise _mount_error("cannot mount the cluster", log)
                time.sleep(_STEP_S)
            device = device_at(mountpoint)
            yield mountpoint
            if process.poll() is not None or device_at(mountpoint) != device:
                raise _mount_error("the mount has ended during the run", log)
            if not _stop(process, _FLUSH_S):
                raise _mount_error("the mount has failed", log)
        finally:
            _stop(process, _ABORT_S)


@contextlib.contextmanager
def locked_workspace(cluster: str, name: str) -> Iterator[Workspace]:
    """Lock the workspace of a cluster's job. Raises OSError(ETXTBSY) if another process has it."""
    require_root()
    path = FOLDER / f"{cluster}-{name}"
    FOLDER.mkdir(0o700, exist_ok=True)
    path.mkdir(0o700, exist_ok=True)
    with (path / "lock").open("wb") as lock:
        deadline_s = time.monotonic() + _LOCK_WAIT_S
        while True:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > deadline_s:
                    raise OSError(errno.ETXTBSY, _BUSY) from None
                time.sleep(_STEP_S)
        (path / CONFIG).unlink(missing_ok=True)
        yield Workspace(path, lock.fileno())


def _is_served(mountpoint: Path, dead: str | None) -> bool:
    """Return whether a live mount is there. It may have reused the device number of the `dead` one."""
    if (device := device_at(mountpoint)) is None:
        return False
    try:
        os.statvfs(mountpoint)
    except OSError:
        if device != dead:
            raise
        return False
    return device_at(mountpoint) == device  # else the call has reached the directory beneath


def _stop(process: subprocess.Popen[bytes], timeout_s: float) -> bool:
    """Unmount, and return whether the mount's process has ended well."""
    process.terminate()
    try:
        process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        process.kill()
    return process.wait() == 0


def _mount_error(what: str, log: Path) -> OSError:
    last = log.read_bytes()[-_LOG_TAIL:].decode("utf-8", "replace").strip().rpartition("\n")[2]
    return OSError(errno.EIO, f"{what}: {last.removeprefix('dfs: ') or f'see {log}'}")
