"""What the agent's task and its containers agree on. They may be of different releases, so none of it may change."""

from __future__ import annotations

from pathlib import Path
from typing import Final

STATE: Final = Path("/data")
"""The service's local volume. The task writes it, and the containers read it."""
IDENTITY: Final = STATE / "agent"
TOKEN: Final = STATE / "token"
CA: Final = STATE / "ca.crt"
CURRENT: Final = STATE / "current"
"""Holds the name of the container that is to serve Docker's socket."""

ENGINE_SOCKET: Final = Path("/var/run/docker.sock")
PLUGINS: Final = Path("/run/docker/plugins")
HOST_ROOT: Final = Path("/proc/1/root")
"""The host's files, for a privileged container in the host's PID namespace."""

DRIVER_LABEL: Final = "dfs.agent"
STATE_LABEL: Final = "dfs.agent.state"
"""The labels of a privileged container: the name of its volume driver, and that of its state volume."""


def folder_of(driver: str) -> Path:
    """Return the plugin's directory, which has the same path on the host and in the container."""
    return Path(f"/var/lib/{driver}-volumes")
