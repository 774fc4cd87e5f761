"""The Docker engine's descriptions of containers, with the fields that DFS uses."""

from __future__ import annotations

from datetime import datetime

import msgspec


class State(msgspec.Struct, rename="pascal"):
    """`error` says why the last start has failed."""

    status: str
    restarting: bool
    exit_code: int
    started_at: datetime
    finished_at: datetime
    error: str = ""


class Config(msgspec.Struct, rename="pascal"):
    labels: dict[str, str] | None = None
    attach_stdout: bool = False
    stdin_once: bool = False


class RestartPolicy(msgspec.Struct, rename="pascal", frozen=True):
    name: str = ""


class HostConfig(msgspec.Struct, rename="pascal", frozen=True):
    auto_remove: bool = False
    restart_policy: RestartPolicy = RestartPolicy()


class Container(msgspec.Struct, rename="pascal"):
    """The answer to `GET /containers/ID/json`."""

    name: str
    state: State
    config: Config
    host_config: HostConfig = HostConfig()

    @property
    def is_in_foreground(self) -> bool:
        """Compose and `docker create` set `attach_stdout` too, so that is not enough."""
        return self.config.stdin_once or (self.config.attach_stdout and self.host_config.auto_remove)


class Mount(msgspec.Struct, rename="pascal"):
    driver: str = ""


class Listed(msgspec.Struct, rename="pascal"):
    """An item of the answer to `GET /containers/json`."""

    id: str
    mounts: list[Mount] | None = None
