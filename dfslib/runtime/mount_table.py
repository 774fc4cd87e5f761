"""Finds the DFS mount at a directory and checks whether its process is alive. Every probe has a timeout."""

from __future__ import annotations

import contextlib
import enum
import errno
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.model import FLUSH_XATTR

FSTYPE: Final = "fuse.dfs"
_PROBE_TIMEOUT_S: Final = 10.0
"""The timeout of a probe. For a dead mount the kernel responds at once, but a child process has to start first."""
_FLUSH_S: Final = 90.0
"""Longer than a mount's default timeouts for the datanodes and then the namenode."""
_TIMED_OUT: Final = 256
"""The result of a probe that timed out. It is neither an errno nor an exit status."""
_PROBE: Final = """
import os, sys
descriptor, user, group = map(int, sys.argv[1:])
if user >= 0:
    os.setgroups([]); os.setgid(group); os.setuid(user)
try:
    {call}
except OSError as error:
    os._exit(error.errno)
"""

_blocked_probes: Final[list[subprocess.Popen[bytes]]] = []
"""Probe processes that are still blocked on an unresponsive mount. The next probe reaps them."""


class Life(enum.Enum):
    """The result of probing a mount: it works, returns an error, has lost its process, or did not respond in time."""

    ANSWERS = enum.auto()
    FAILS = enum.auto()
    DEAD = enum.auto()
    SILENT = enum.auto()


class Flushed(enum.Enum):
    ALL = enum.auto()
    NOT_YET = enum.auto()
    LOST = enum.auto()
    DIED = enum.auto()
    """The mount's process died during the flush."""


class Mounted(NamedTuple):
    """One DFS mount.

    - `descriptor`: its root, opened with O_PATH. It refers to this mount whatever happens to the path.
    - `mount_id`, `device`: as in mountinfo; see proc(5).
    - `owner`: the only uid and gid that may use it, or None with `allow_other`.
    - `options`: those of the mount and of its superblock, as in mountinfo.
    """

    descriptor: int
    mount_id: int
    device: str
    owner: tuple[int, int] | None
    options: frozenset[str]

    def life(self, answer_s: float = _PROBE_TIMEOUT_S) -> Life:
        """Probe the mount. Blocks for up to `answer_s` seconds."""
        # statvfs(3) always reaches the process. stat may be served from the kernel's cache, even for a dead mount.
        code = self._probe("os.fstatvfs(descriptor)", answer_s)
        if code == _TIMED_OUT:
            return Life.SILENT
        if code in (errno.ENOTCONN, errno.ECONNABORTED):
            return Life.DEAD
        return Life.FAILS if code else Life.ANSWERS

    def flush(self, answer_s: float = _FLUSH_S) -> Flushed:
        """Make the mount flush its writes. Blocks for up to `answer_s` seconds. A dead mount gives ALL."""
        code = self._probe(f"os.getxattr({self.path()!r}, {FLUSH_XATTR!r})", answer_s)
        if code in (_TIMED_OUT, errno.ETXTBSY):
            return Flushed.NOT_YET
        return {errno.EIO: Flushed.LOST, errno.ECONNABORTED: Flushed.DIED}.get(code, Flushed.ALL)

    def _probe(self, call: str, answer_s: float) -> int:
        """Run the Python statement `call` in a child process, and return its errno, 0, or the timeout code.

        A thread that is blocked on a mount could keep this whole process from exiting, even after SIGKILL. The child
        runs as the mount's owner, because the kernel does not forward the calls of other users.
        """
        user, group = self.owner if self.owner is not None and os.geteuid() == 0 else (-1, -1)
        _blocked_probes[:] = [child for child in _blocked_probes if child.poll() is None]
        child = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _PROBE.format(call=call), str(self.descriptor), str(user), str(group)],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            pass_fds=[self.descriptor], cwd="/",
        )  # fmt: skip
        try:
            return child.wait(answer_s)
        except subprocess.TimeoutExpired:
            child.kill()
            _blocked_probes.append(child)  # it exits when the mount responds or is unmounted
            return _TIMED_OUT

    def path(self) -> str:
        """Return a path that always refers to this mount."""
        return f"/proc/self/fd/{self.descriptor}"


@contextlib.contextmanager
def mounted(mountpoint: Path) -> Iterator[Mounted | None]:
    """Yield the topmost DFS mount at `mountpoint`, or None. Reads only the kernel's tables."""
    try:
        descriptor = os.open(mountpoint, os.O_PATH | os.O_CLOEXEC)
    except OSError:
        yield None
        return
    try:
        yield _find(descriptor)
    finally:
        os.close(descriptor)


def life_of(mountpoint: Path) -> Life | None:
    """Probe the DFS mount at `mountpoint`, or return None if there is none. Blocks for up to 10 s."""
    with mounted(mountpoint) as found:
        return None if found is None else found.life()


def device_at(mountpoint: Path) -> str | None:
    """Return the device number of the DFS mount at `mountpoint`, or None. It is unique while that mount is served."""
    with mounted(mountpoint) as found:
        return None if found is None else found.device


def mount_id(descriptor: int) -> int:
    """Return the id of the mount that contains an open file; see fdinfo in proc(5)."""
    lines = Path(f"/proc/self/fdinfo/{descriptor}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("mnt_id:"))


def is_mounted(mountpoint: Path) -> bool:
    """Return whether DFS is mounted at `mountpoint`."""
    with mounted(mountpoint) as found:
        return found is not None


def is_writable(number: int, device: str) -> bool:
    """Return whether the mount with this id and device is known to lack the flag `ro`. Does not access the mount."""
    try:
        lines = Path("/proc/self/mountinfo").read_bytes().split(b"\n")[:-1]
    except OSError:
        return False
    mounts = (line.split(b" ") for line in lines)
    return any((int(one[0]), one[2].decode(), one[5][:2]) == (number, device, b"rw") for one in mounts)


def _find(descriptor: int) -> Mounted | None:
    wanted = mount_id(descriptor)
    path = str(Path(f"/proc/self/fd/{descriptor}").readlink())
    places = path, path.removesuffix(" (deleted)")  # the suffix marks a bind-mounted directory that was removed
    for line in Path("/proc/self/mountinfo").read_bytes().decode("utf-8", "surrogateescape").split("\n")[:-1]:
        fields = line.split(" ")
        kind, _, options = fields[fields.index("-") + 1 :]
        if int(fields[0]) == wanted and kind == FSTYPE and unescaped(fields[4]) in places:
            words = f"{fields[5]},{options}".split(",")
            return Mounted(descriptor, wanted, fields[2], _owner(words), frozenset(words))
    return None


def _owner(options: list[str]) -> tuple[int, int] | None:
    if "allow_other" in options:
        return None
    values = dict(option.split("=", 1) for option in options if "=" in option)
    return int(values.get("user_id", 0)), int(values.get("group_id", 0))


def unescaped(text: str) -> str:
    """Decode the octal escapes of whitespace and backslashes in a path from mountinfo."""
    return text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
