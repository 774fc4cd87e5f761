"""Defines and starts the agent's privileged container. Blocks, and raises DockerException or OSError."""

from __future__ import annotations

import json
import logging
import subprocess
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final, NamedTuple

from docker import DockerClient
from docker.types import LogConfig, Mount

from dfslib.errors import Exists, InvalidArgument
from dfslib.runtime.checkout import command_of
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.volumes.agent import layout
from dfslib.volumes.agent.servers import Addresses, Server, Task

log = logging.getLogger("dfs.agent")

_STOP_TIMEOUT_S: Final = 600
"""The container serves until its users have stopped, so this must exceed their own timeouts."""
_READ_AHEAD: Final = "/sys/devices/virtual/bdi"
"""Has the read-ahead setting of each mount. The rest of /sys stays read-only."""


class Definition(NamedTuple):
    """A container. Its name changes with the image and with every setting, including the CA."""

    name: str
    driver: str
    task: Task
    plugin_arguments: list[str]
    env: dict[str, str]
    binds: list[str]
    ca: bytes | None


def define(driver: str, task: Task, server: Server, addresses: Addresses, options: str | None) -> Definition:
    """Return the container that this host needs. `options` are the operator's mount options."""
    folder = layout.folder_of(driver)
    arguments = ["--url", addresses.urls, "volume-plugin", "--folder", str(folder), f"-otoken_file={layout.TOKEN}"]
    arguments += [f"-odata_url={addresses.data_url}"] if addresses.data_url else []
    arguments += [f"-o{options}"] if options else []
    env = {} if server.ca is None else {"DFS_TLS_CA": str(layout.CA), "DFS_TLS_ANY_SERVER": "true"}
    # Docker creates the missing sources of these. A mount in the shared directory appears on the host.
    binds = [
        f"{folder}:{folder}:rshared",
        f"{layout.PLUGINS}:{layout.PLUGINS}",
        f"{task.state_volume}:{layout.STATE}:ro,nocopy",
        *([f"{server.local_volume}:/run/dfs"] if server.local_volume else []),
    ]
    digest = blake2b(json.dumps([task, arguments, env, binds]).encode() + (server.ca or b""), digest_size=6)
    return Definition(f"{driver}-agent-{digest.hexdigest()}", driver, task, arguments, env, binds, server.ca)


def check_options(options: str | None) -> None:
    """Raise InvalidArgument if the plugin cannot start, before its container takes the socket from one that works."""
    command = [*command_of("dfs"), "volume-plugin", "--check", *([f"-o{options}"] if options else [])]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise InvalidArgument(f"the volume plugin cannot start; check VOLUME_OPTIONS: {reason}")


def start(engine: DockerClient, wanted: Definition, disk: Disk) -> bool:
    """Make a container the current one, and start it if necessary. Return whether it was running already.

    The previous container removes itself when its last volume is released. Raises Exists if the driver's name is taken.
    """
    agents = engine.api.containers(all=True, filters={"label": f"{layout.DRIVER_LABEL}={wanted.driver}"})
    for agent in agents:
        if agent["Labels"].get(layout.STATE_LABEL) != wanted.task.state_volume:
            raise Exists(
                f"the container {agent['Names'][0][1:]} of another stack serves the volume driver {wanted.driver} on "
                "this host: set VOLUME_DRIVER to another name"
            )
    if wanted.ca is not None:
        _write(layout.CA, wanted.ca, disk)
    state = next((agent["State"] for agent in agents if f"/{wanted.name}" in agent["Names"]), None)
    if state is None:
        _create(engine, wanted)
    _write(layout.CURRENT, wanted.name.encode(), disk)
    if state in (None, "created", "exited"):
        engine.api.start(wanted.name)
        log.info(event("started the agent's container", container=wanted.name, image=wanted.task.image))
    for agent in agents:  # one that was stopped by hand cannot remove itself
        if f"/{wanted.name}" not in agent["Names"] and agent["State"] in ("created", "exited"):
            engine.api.remove_container(agent["Id"])
    return state == "running"


def mounting_options(*mounts: Mount) -> dict[str, Any]:
    """Return the host configuration of a container that mounts DFS, with these further mounts. It needs SYS_ADMIN too.

    It is not `privileged`, which fails on a host that lacks any capability, as some nested ones do.
    """
    return {
        "mounts": [*mounts, Mount(_READ_AHEAD, _READ_AHEAD, type="bind")],
        "devices": ["/dev/fuse"],
        "security_opt": ["apparmor=unconfined", "label=disable", "seccomp=unconfined"],
        "network_mode": "host",  # no overlay network exists at boot
        "pid_mode": "host",  # the plugin finds containers through /proc, and restic the owners of its locks
        "uts_mode": "host",
        "userns_mode": "host",
    }


def _create(engine: DockerClient, wanted: Definition) -> None:
    host: dict[str, Any] = engine.api.create_host_config(
        binds=wanted.binds,
        **mounting_options(Mount(str(layout.ENGINE_SOCKET), wanted.task.engine_socket, type="bind")),
        cap_add=["SYS_ADMIN", "SYS_PTRACE"],  # to mount, and to read /proc for other users' processes
        cgroupns="host",
        restart_policy={"Name": "always"},
        log_config=LogConfig(type="json-file", config={"max-size": "10m", "max-file": "3"}),
    )
    engine.api.create_container(
        wanted.task.image,
        name=wanted.name,
        entrypoint=command_of("dfslib.volumes.agent.supervisor"),
        command=[wanted.name, wanted.driver, wanted.task.state_volume, *wanted.plugin_arguments],
        user="0",
        environment=wanted.env,
        labels={layout.DRIVER_LABEL: wanted.driver, layout.STATE_LABEL: wanted.task.state_volume},
        healthcheck={"test": ["NONE"]},
        stop_timeout=_STOP_TIMEOUT_S,
        host_config=host,
    )


def _write(path: Path, content: bytes, disk: Disk) -> None:
    if not path.exists() or path.read_bytes() != content:
        disk.replace_file(path, content)
