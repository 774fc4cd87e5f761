"""A swarm of Docker hosts (hosts.py) that runs the whole stack with deploy/volumes.yml, and nothing else of DFS.

The stack uses deploy/host-ports.yml, because the routing mesh needs IPVS, which not every kernel has.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.faults.network import Network
from tests.swarm import documents, engine
from tests.swarm.compose import files
from tests.swarm.hosts import IMAGE, NOISE, PROGRAMS, Host

STACK = "dfs"
DFS_IMAGE = "localhost/dfs:test"
"""With this name, Swarm's attempt to pull it stays on the host."""
SLOW_S = 4 * DEADLINE_S
"""For whatever needs several rounds of Swarm's scheduling and health checks."""
_OWN_FILES = """
mkdir -p {folder}/lib {folder}/etc
mount --bind {folder}/lib /var/lib
mount --bind {folder}/etc /etc/docker
mount --bind {folder}/../hosts /etc/hosts
"""


class SwarmHost(Host):
    """A host with Docker's usual networks and socket, whose /var/lib and /etc/docker survive a power cut."""

    engine_options = ("--storage-driver", "overlay2", "--host", "unix:///var/run/docker.sock")

    @property
    def address(self) -> str:
        return self.env["DFS_HOST"]

    def install(self, images: Path) -> None:
        self.power_on()
        self._import_image()
        self.docker("load", "--input", images)

    def power_on(self) -> None:
        self._cgroup.mkdir(exist_ok=True)
        self._start_init(_OWN_FILES.format(folder=self.folder))
        self.start_engine()

    def power_off(self) -> None:
        self.remove()

    def agents(self) -> dict[str, str]:
        """Return the image id of each agent container, by its name."""
        names = self.docker("ps", "--all", "--filter", "label=dfs.agent", "--format", "{{.Names}}").split()
        return {name: self.attempt("inspect", "--format", "{{.Image}}", name).stdout.strip() for name in names}

    def mount_processes(self, agent: str) -> list[int]:
        container = self.attempt("inspect", "--format", "{{.Id}}", agent).stdout.strip()
        found = []
        for pid in self._processes_in(f"docker/{container}"):
            with contextlib.suppress(OSError):
                found += [pid] if b"--mount-process" in Path(f"/proc/{pid}/cmdline").read_bytes() else []
        return found

    def kill_container(self, name: str) -> None:
        """Kill all of a container's processes, without asking the engine."""
        (self._cgroup / "docker" / self.docker("inspect", "--format", "{{.Id}}", name) / "cgroup.kill").write_text("1")

    def state(self, container: str) -> dict:
        return json.loads(self.docker("inspect", "--format", "{{json .State}}", container))

    def use(self, volume: str, script: str, *options: str) -> subprocess.CompletedProcess[str]:
        """Run a script with a DFS volume at /data. `options` are those of the volume."""
        mount = ",".join([f"source={volume},target=/data,volume-driver=dfs", *(f"volume-opt={one}" for one in options)])
        return self.attempt("run", "--rm", *PROGRAMS, "--mount", mount, IMAGE, "sh", "-c", script)

    def report(self) -> str:
        parts = [f"--- {self.name}: dockerd", *NOISE.sub("", self.log("dockerd")).splitlines()[-15:]]
        parts += [f"--- {self.name}: mounts", *self.log("lib/dfs-volumes/mount").splitlines()[-25:]]
        if self.engine is not None and self.engine.poll() is None:
            for line in self.attempt("ps", "--all", "--format", "{{.Names}} {{.Status}}").stdout.splitlines():
                log = self.attempt("logs", "--tail", "20", line.split()[0])
                parts += [f"--- {self.name}: {line}", log.stdout + log.stderr]
        return "\n".join(parts)


class Swarm:
    """The first host is a manager."""

    def __init__(self, folder: Path, hosts: list[SwarmHost]) -> None:
        self.folder = folder
        self.hosts = hosts
        self.manager = hosts[0]
        self.env = {"DATA_HOST": "unused", "DFS_IMAGE": DFS_IMAGE, "DFS_SECRET": str(folder / "dfs.secret")}
        self.manager.docker("swarm", "init", "--advertise-addr", self.manager.address)

    def join(self, *hosts: SwarmHost, role: str = "worker") -> None:
        token = self.manager.docker("swarm", "join-token", "--quiet", role)
        for host in hosts:
            host.docker("swarm", "join", "--advertise-addr", host.address, "--token", token, self.manager.address)

    def deploy(self, *overlays: str | Path, **env: str) -> None:
        """Run `docker stack deploy`, and wait until every task is healthy."""
        self.env |= env
        sources = files(["volumes", "host-ports", *overlays], "-c")
        command = self.manager.command("stack", "deploy", "--resolve-image", "never", *sources, STACK)
        engine.run(command, env=self.env, folder=ROOT)
        self.wait_settled()

    def run(self, command: str, here: Mapping[str, str]) -> None:
        """Run a command of the manual on the manager. See `documents.run`."""
        documents.run([command], here, DOCKER_HOST=self.manager.socket, **self.env)

    def wait_settled(self) -> None:
        def is_settled() -> bool:
            lines = self.manager.attempt("stack", "services", STACK, "--format", "{{.Name}} {{.Replicas}}").stdout
            services = dict(line.split()[:2] for line in lines.splitlines())
            if not services or any(len(set(count.split("/"))) > 1 or count == "0/0" for count in services.values()):
                return False
            updates = self.manager.docker("service", "inspect", "--format", "{{json .UpdateStatus}}", *services)
            assert '"paused"' not in updates, updates
            return '"updating"' not in updates

        wait_until(is_settled, "all tasks of the stack are healthy", SLOW_S, 1)

    def log_in(self) -> HttpNameNode:
        """Return an admin's client, for calls that need no datanode."""
        namenode = self.manager.docker("ps", "--quiet", "--filter", f"name={STACK}_name.")
        token = self.manager.docker("exec", namenode, "dfs", "token", "create", "--admin", "--quiet")
        return HttpNameNode(f"http://{self.manager.address}:8180/", timeout_s=DEADLINE_S, token=token)

    def serve(self, name: str, host: SwarmHost, *arguments: str) -> None:
        """Create a service with one task on `host`."""
        self.manager.docker(
            "service", "create", "--detach", "--no-resolve-image", "--name", name, "--endpoint-mode", "dnsrr",
            "--constraint", f"node.hostname=={host.name}", "--env", "HOST={{.Node.Hostname}}",
            "--restart-delay", "1s", *arguments,
        )  # fmt: skip

    def report(self) -> str:
        parts = [host.report() for host in self.hosts]
        if self.manager.engine.poll() is None and (services := self.manager.attempt("service", "ls", "-q").stdout):
            parts.append(self.manager.attempt("service", "ps", "--no-trunc", *services.split()).stdout)
        return "\n".join(parts)


def saved_image(folder: Path, checkout: Path, tag: str) -> Path:
    """Build a checkout's image, and save it in `folder`. The engine for that leaves the machine's network alone."""
    with contextlib.ExitStack() as stack:
        if not engine.variables():
            options = ["--bridge=none", "--iptables=false", "--ip-forward=false"]
            stack.enter_context(engine.running_engine(folder, *options))
        engine.command("save", "--output", folder / "image.tar", engine.build_image(checkout, tag))
    return folder / "image.tar"


def on_all(hosts: Sequence[SwarmHost], action) -> None:
    """Run `action(host)` for all hosts concurrently."""
    with ThreadPoolExecutor(len(hosts)) as pool:
        list(pool.map(action, hosts))


@contextlib.contextmanager
def running_swarm(folder: Path, names: Sequence[str], images: Path) -> Iterator[Swarm]:
    """Start hosts that have the `images` of an archive. Only the first is in the swarm so far."""
    with contextlib.ExitStack() as stack:
        hosts = []
        for name in names:
            hosts.append(SwarmHost(name, folder))
            stack.callback(hosts[-1].remove)
        stack.callback(Network(hosts).close)
        (folder / "hosts").write_text("".join(["127.0.0.1 localhost\n", *(f"{h.address} {h.name}\n" for h in hosts)]))
        (folder / "dfs.secret").write_text(os.urandom(24).hex())
        on_all(hosts, lambda host: host.install(images))
        yield Swarm(folder, hosts)
