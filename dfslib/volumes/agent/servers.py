"""Finds out how the stack is set up, from its datanode or S3 gateway on this host.

A compose overlay cannot add a secret to a service that may not exist. So the agent's task does not have the TLS files
or the cluster secret, and copies them from that server through the engine. This also covers overlays of the operator's.
Everything here blocks, and raises DockerException or OSError if the engine fails.
"""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from docker import DockerClient
from docker.models.containers import Container

from dfslib.config import ConfigError, load
from dfslib.errors import InvalidArgument, Unavailable
from dfslib.runtime.docker_login import STACK_LABELS
from dfslib.runtime.tls import ClientTls, TlsFiles
from dfslib.volumes.agent.layout import ENGINE_SOCKET, STATE

_SERVER_CLASSES: Final = ("DataNode", "S3Node")
_FILES: Final = ("DFS_TLS_CERT", "DFS_TLS_KEY", "DFS_TLS_CA", "DFS_SECRET_FILE")
_MEMORY: Final = "/dev/shm"
_THIS_HOST: Final = "127.0.0.1"
"""Not `localhost`: the routing mesh accepts connections to ::1, but never answers them."""
_LOCAL_SOCKETS: Final = "/run/dfs"


class Task(NamedTuple):
    """The container of the agent's task. `stack` is a label filter, and `engine_socket` a path on the host."""

    image: str
    stack: str
    state_volume: str
    engine_socket: str

    @property
    def is_in_swarm(self) -> bool:
        """False under Compose."""
        return self.stack.startswith(STACK_LABELS[0])


class Server(NamedTuple):
    """What a server of the stack on this host knows.

    `urls` are the namenodes' in the stack's network. `local_volume` holds the sockets of this host's datanodes.
    """

    container: str
    urls: str
    tls: ClientTls
    ca: bytes | None
    secrets: tuple[bytes, ...] | None
    uses_mesh: bool
    local_volume: str | None


class Addresses(NamedTuple):
    """How the host itself reaches the cluster. With `data_url` None, it uses the datanodes' public URLs."""

    urls: str
    data_url: str | None


def find_task(engine: DockerClient) -> Task:
    """Describe the container that this process runs in. Raises InvalidArgument."""
    own = engine.containers.get(socket.gethostname())
    mounts = _mounts(own)
    stack = next((f"{label}={own.labels[label]}" for label in STACK_LABELS if label in own.labels), None)
    state_volume = mounts.get(str(STATE), {}).get("Name")
    if stack is None or state_volume is None or str(ENGINE_SOCKET) not in mounts:
        raise InvalidArgument("this program must run as the service that its overlay in deploy/ defines")
    return Task(own.attrs["Image"], stack, state_volume, mounts[str(ENGINE_SOCKET)]["Source"])


def find_server(engine: DockerClient, task: Task, known: Server | None) -> Server:
    """Return the settings of the newest running server, or `known` if none runs. Raises Unavailable."""
    for container in engine.containers.list(filters={"label": task.stack}, ignore_removed=True):
        env = {name: value for name, _, value in (one.partition("=") for one in container.attrs["Config"]["Env"])}
        if env.get("DFS_NODE_CLASS", "").endswith(_SERVER_CLASSES):
            return known if known is not None and known.container == container.id else _copy(container, env)
    if known is None:
        raise Unavailable("no datanode or S3 gateway of the stack runs on this host; the agent needs their settings")
    return known


def _copy(container: Container, env: dict[str, str]) -> Server:
    """Load a server's credentials into memory."""
    with tempfile.TemporaryDirectory(dir=_MEMORY) as folder:
        for name in filter(env.get, _FILES):
            status, content = container.exec_run(["cat", "--", env[name]])
            assert isinstance(content, bytes)  # it is an iterator only if a stream was requested
            if status != 0:
                raise Unavailable(f"cannot read {env[name]} in the container {container.name}")
            env[name] = f"{folder}/{name}"
            Path(env[name]).write_bytes(content)
        try:
            settings = load(env, "DFS_NAMENODE_URL", "DFS_TLS_MUTUAL", *_FILES)
            tls = ClientTls(TlsFiles.of(settings))
        except ConfigError as error:
            raise Unavailable(f"cannot use the settings of the container {container.name}: {error}") from None
        ca = None if tls.ca_file is None else tls.ca_file.read_bytes()
    return Server(
        str(container.id),
        settings["DFS_NAMENODE_URL"],
        tls,
        ca,
        settings["DFS_SECRET_FILE"],
        uses_mesh=not container.attrs["HostConfig"].get("PortBindings"),
        local_volume=_mounts(container).get(_LOCAL_SOCKETS, {}).get("Name"),
    )


def published_addresses(server: Server, ports: Mapping[str, int], swarm: Mapping[str, Any] | None) -> Addresses:
    """Return the addresses of the stack's published ports. Raises InvalidArgument, Unavailable.

    `ports` has the published port of each service, and `swarm` is that section of `docker info`, or None under Compose.
    The routing mesh is entered on this host, so that volumes depend on no other. Without it, a namenode may be on any
    manager.
    """
    hosts = [_THIS_HOST]
    if not server.uses_mesh and swarm is not None:
        hosts = sorted(one["Addr"].rpartition(":")[0] for one in swarm.get("RemoteManagers") or ())
        if not hosts:
            raise Unavailable("the Docker engine does not know the swarm's managers yet")
    inside = [urlsplit(url) for url in server.urls.split(",")]
    try:
        urls = ",".join(f"{url.scheme}://{host}:{ports[url.hostname or '']}/" for url in inside for host in hosts)
        return Addresses(urls, f"{inside[0].scheme}://{_THIS_HOST}:{ports['data']}" if server.uses_mesh else None)
    except KeyError as error:
        raise InvalidArgument(f"DFS_AGENT_PORTS lacks the published port of the service {error}") from None


def _mounts(container: Container) -> dict[str, dict[str, str]]:
    return {mount["Destination"]: mount for mount in container.attrs["Mounts"]}
