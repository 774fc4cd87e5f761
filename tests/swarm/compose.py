"""A compose project of ours on one host, and what its compose files say."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.cluster.harness.real_cluster import ROOT, free_ports, wait_until
from tests.swarm import engine
from tests.swarm.access import alive_datanodes, log_in

OVERLAYS = {
    name: ROOT / "deploy" / f"{name}.yml"
    for name in ("host-ports", "namenodes", "redis", "replicas", "secret", "tls", "volumes")
}


def files(overlays: Sequence[str | Path] = (), option: str = "-f") -> list[str | Path]:
    """Arguments that name our file and these overlays: names below `deploy`, or paths. `option`: -c for a stack."""
    paths = [OVERLAYS[overlay] if isinstance(overlay, str) else overlay for overlay in overlays]
    return [part for path in [ROOT / "docker-compose.yml", *paths] for part in (option, path)]


def settings(image: str, **changes: str) -> dict[str, str]:
    """Variables of the compose file: free ports, so that nothing else on this machine is in the way."""
    name_port, data_port, s3_port = free_ports(3)
    return {
        "DFS_IMAGE": image,
        "BASE_IMAGE": engine.BASE,
        "DATA_HOST": "localhost",
        "NAME_PORT": str(name_port),
        "DATA_PORT": str(data_port),
        "S3_PORT": str(s3_port),
        "LOCAL_VOLUME": f"dfs-local-{name_port}",
    } | changes


class Project:
    """`docker-compose up` and `down` of one project; `url` is its namenode's."""

    def __init__(self, name: str, image: str, overlays: Sequence[str] = (), **changes: str) -> None:
        self.name = name
        self.env = settings(image, **changes)
        self._overlays = overlays
        self.token = ""
        """An admin token, which is also stored as the login for `url`."""
        self.url = f"http://localhost:{self.env['NAME_PORT']}/"

    def compose(self, *arguments: str) -> str:
        command = ["docker-compose", "--project-name", self.name, *files(self._overlays), *arguments]
        return engine.run(command, env=self.env)

    def up(self) -> None:
        self.compose("up", "-d", "--no-build")
        self.wait_alive()

    def wait_alive(self) -> None:
        self.token = self.token or log_in(self.url, f"com.docker.compose.project={self.name}")
        wait_until(lambda: alive_datanodes(self.url) == 1, f"{self.name} has its datanode", pause_s=0.2)

    def down(self, *arguments: str) -> None:
        self.compose("down", "--timeout", "20", *arguments)


@contextlib.contextmanager
def project(name: str, image: str, overlays: Sequence[str] = (), **changes: str) -> Iterator[Project]:
    """A project that is up; removed with its volumes."""
    made = Project(name, image, overlays, **changes)
    try:
        made.up()
        yield made
    except BaseException:
        print(made.compose("logs", "--no-color", "--tail", "60"))
        raise
    finally:
        made.down("--volumes")
