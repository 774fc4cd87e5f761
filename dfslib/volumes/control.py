"""The protocol between the plugin and its mount processes: one line of JSON each way, on a new Unix connection.

A mount process may be of an older release than the plugin, so messages only ever gain optional fields.
"""

from __future__ import annotations

import msgspec

from dfslib.volumes.processes import Process


class Hold(msgspec.Struct, frozen=True):
    """One Mount call of Docker that no Unmount call has ended yet.

    `user` is Docker's id for it, which `docker cp` repeats for a running container. `engine` and `plugin` are the
    processes that the call came through. `engine` is None if the caller was not dockerd.
    """

    user: str
    engine: Process | None
    plugin: Process | None

    def is_reliable(self) -> bool:
        """Return whether the Unmount call is sure to come. Docker forgets it in a crash, and does not repeat it."""
        return self.engine is None or all(one is None or one.is_running() for one in (self.engine, self.plugin))


class Attach(msgspec.Struct, frozen=True, tag=True):
    """Add a hold on the volume's mount. With `may_mount`, make one attempt to mount the volume if necessary.

    Nothing is done after `deadline_s` on the host's monotonic clock, because the plugin no longer waits for the answer.
    """

    name: str
    hold: Hold
    deadline_s: float
    may_mount: bool
    definitions: str
    token_file: str | None = None
    timeout_s: float | None = None


class Detach(msgspec.Struct, frozen=True, tag=True):
    """End one hold of `user`. If it was the last, wait up to `wait_s` until the volume is flushed and released."""

    name: str
    user: str
    wait_s: float


class Settle(msgspec.Struct, frozen=True, tag=True):
    """Wait up to `wait_s` until unused mounts are flushed and released: those of one volume, or of all for None."""

    name: str | None
    wait_s: float


class Inspect(msgspec.Struct, frozen=True, tag=True):
    """Return the volume's working mount."""

    name: str


Request = Attach | Detach | Settle | Inspect


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """The mount that the request applied to, if any, and its number of holds; or the code and message of an error."""

    mountpoint: str = ""
    users: int = 0
    error: str = ""
    message: str = ""
