"""The task of the service in deploy/offsite.yml. A Swarm task cannot mount, so it starts a container that can.

That container is set up like the volume agent's, but lives only as long as this task. The task's secrets reach it
through its standard input, so they are neither on a disk nor in `docker inspect`. Its output is this task's log.
"""

from __future__ import annotations

import base64
import contextlib
import json
import logging
import os
import signal
import socket
import sys
import time
from typing import Final

from docker import DockerClient
from docker.errors import DockerException, NotFound
from docker.types import LogConfig
from docker.utils.socket import frames_iter

from dfslib.config import ConfigError, load
from dfslib.errors import DfsError, Exists, Unavailable
from dfslib.offsite.container import SECRETS
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import configure_logging, event
from dfslib.volumes.agent import layout
from dfslib.volumes.agent.container import mounting_options
from dfslib.volumes.agent.servers import Addresses, Server, Task, find_server, find_task, published_addresses

log = logging.getLogger("dfs.offsite")

_LABEL: Final = "dfs.offsite"
_CA: Final = "cluster-ca.crt"
_ENGINE_TIMEOUT_S: Final = 60
_STOP_S: Final = 20
_RETRY_S: Final = 2.0


def _serve(engine: DockerClient) -> int:
    """Run the container until it ends or this task is stopped, and return an exit status."""
    settings = load(os.environ, "DFS_AGENT_PORTS", "DFS_OFFSITE_OPTIONS")
    task = find_task(engine)
    server = _wait_for_server(engine, task)
    swarm = engine.info()["Swarm"] if task.is_in_swarm else None
    addresses = published_addresses(server, settings["DFS_AGENT_PORTS"], swarm)
    files = {path.name: path.read_bytes() for path in SECRETS.iterdir() if path.is_file()}
    if server.ca is not None:
        files[_CA] = server.ca
    name = f"{task.stack.partition('=')[2]}-offsite"
    _remove(engine, name, task)
    _create(engine, name, task, server, _environment(server, addresses, settings["DFS_OFFSITE_OPTIONS"]))
    try:
        stream = engine.api.attach_socket(name, {"stdin": 1, "stdout": 1, "stderr": 1, "stream": 1})
        engine.api.start(name)
        log.info(event("started the runner's container", container=name))
        with socket.socket(fileno=os.dup(stream.fileno())) as connection:
            connection.settimeout(_ENGINE_TIMEOUT_S)
            encoded = {file: base64.b64encode(data).decode() for file, data in files.items()}
            connection.sendall(json.dumps(encoded).encode() + b"\n")
        for _, data in frames_iter(stream, tty=False):  # type: ignore[no-untyped-call]
            sys.stderr.buffer.write(data)
            sys.stderr.buffer.flush()
        log.error(event("the runner's container has ended", container=name))
        return 1
    finally:
        _remove(engine, name, task)


def _wait_for_server(engine: DockerClient, task: Task) -> Server:
    problem = ""
    while True:
        try:
            return find_server(engine, task, None)
        except Unavailable as error:
            if str(error) != problem:
                problem = str(error)
                log.warning(event("the off-site runner is waiting", reason=error))
        time.sleep(_RETRY_S)


def _environment(server: Server, addresses: Addresses, options: str | None) -> dict[str, str]:
    """Return the container's variables, which also serve the commands that `docker exec` runs in it."""
    data_url = addresses.data_url and f"data_url={addresses.data_url}"
    return {
        "DFS_URL": addresses.urls,
        "DFS_TOKEN_FILE": str(SECRETS / "token"),
        "DFS_OFFSITE_SECRETS": str(SECRETS),
        "DFS_OFFSITE_OPTIONS": ",".join(filter(None, [data_url, options])),
        "RESTIC_CACHE_DIR": str(layout.STATE / "cache"),
    } | ({} if server.ca is None else {"DFS_TLS_CA": str(SECRETS / _CA), "DFS_TLS_ANY_SERVER": "true"})


def _create(engine: DockerClient, name: str, task: Task, server: Server, environment: dict[str, str]) -> None:
    local = [f"{server.local_volume}:/run/dfs"] if server.local_volume else []
    host = engine.api.create_host_config(
        binds=[f"{task.state_volume}:{layout.STATE}:nocopy", *local],
        **mounting_options(),
        cap_add=["SYS_ADMIN"],
        read_only=True,  # so a local repository cannot end up in the container by mistake
        tmpfs={"/run": "", "/tmp": ""},
        auto_remove=True,
        log_config=LogConfig(type="none"),
    )
    engine.api.create_container(
        task.image,
        name=name,
        entrypoint=command_of("dfslib.offsite.container"),
        user="0",
        environment=environment,
        labels={_LABEL: task.state_volume},
        healthcheck={"test": ["NONE"]},
        stdin_open=True,  # Docker closes it when this task's connection ends
        host_config=host,
    )


def _remove(engine: DockerClient, name: str, task: Task) -> None:
    """Stop the runner's container, if there is one, and wait until its name is free."""
    with contextlib.suppress(NotFound):
        container = engine.containers.get(name)
        if container.labels.get(_LABEL) != task.state_volume:
            raise Exists(f"another container has the name {name}: rename or remove it")
        if container.status == "created":
            container.remove()
        else:
            container.stop(timeout=_STOP_S)
            container.wait(condition="removed", timeout=_ENGINE_TIMEOUT_S)


def main() -> int:
    configure_logging("INFO")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        with contextlib.closing(DockerClient(f"unix://{layout.ENGINE_SOCKET}", "auto", _ENGINE_TIMEOUT_S)) as engine:
            return _serve(engine)
    except (ConfigError, DfsError, DockerException, OSError) as error:
        log.error(event("cannot run the off-site runner", reason=error))  # noqa: TRY400
        return 1


if __name__ == "__main__":
    sys.exit(main())
