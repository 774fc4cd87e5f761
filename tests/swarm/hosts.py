"""Docker hosts on this machine, which a test can kill, pause and cut off.

A host has its own network, mount, PID, UTS and cgroup namespaces, in which it runs dockerd and the volume plugin. It
sees the machine's files, except for /run. Its only image is empty, and containers get the machine's /usr.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, Cluster, wait_until
from tests.deadline import DEADLINE_S
from tests.faults.network import Network
from tests.fixtures.old_builds import environment_of, run_cli
from tests.suites import require

IMAGE = "localhost/programs"
"""Swarm tries to pull an image first. With this name the attempt stays on the host, and fails at once."""
PROGRAMS = ("--mount", "type=bind,source=/usr,target=/usr,readonly")
"""The options that give a container of IMAGE something to run."""
_BOOT = """
set -e
hostname "$0"
mount -t tmpfs none /run
mount -t tmpfs none /etc/docker
umount --recursive --lazy /sys
mount -t sysfs none /sys
mount -t cgroup2 none /sys/fs/cgroup
{script}
mount --make-rshared /
echo booted
sleep infinity &
wait
"""
"""A host's first process, which also reaps orphans. The host has cgroup v2 even if the machine uses v1."""
NOISE = re.compile(
    r".*(level=info|kernel param|Unable to find|vlan|memory limit|pulling image|devmapper|localhost/v2|EventChan).*\n"
)
"""Lines of dockerd's log that every run has."""


def _own_cgroup() -> Path:
    """Return the directory of this process in the cgroup v2 hierarchy."""
    mounted = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/self/mounts").read_text(), re.MULTILINE)
    if mounted is None:
        pytest.skip("cgroup v2 is not mounted")
    return Path(mounted[1] + Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip())


def _child_of(process: subprocess.Popen) -> int:
    """Return the process that `unshare` or `nsenter` forks, as soon as it exists."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    wait_until(children.read_text, "it has forked")
    return int(children.read_text())


def _image() -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, mode in (("etc", 0o755), ("tmp", 0o1777)):
            member = tarfile.TarInfo(name)
            member.type, member.mode = tarfile.DIRTYPE, mode
            tar.addfile(member)
        for name in ("bin", "lib", "lib64"):
            member = tarfile.TarInfo(name)
            member.type, member.linkname = tarfile.SYMTYPE, f"usr/{name}"
            tar.addfile(member)
        users = b"root:x:0:0::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n"
        member = tarfile.TarInfo("etc/passwd")
        member.size = len(users)
        tar.addfile(member, io.BytesIO(users))
    return archive.getvalue()


class Host:
    """One host. `Network` takes it for a server, and sets `env` and `command_prefix`."""

    engine_options: Sequence[str] = ("--bridge", "none", "--iptables=false", "--storage-driver", "vfs")

    def __init__(self, name: str, folder: Path) -> None:
        self.name = name
        self.folder = folder / name
        self.folder.mkdir()
        self.token_file = self.folder / "token"
        self.env: dict[str, str] = {}
        self.command_prefix: list[str] = []
        self.engine: subprocess.Popen | None = None
        self.socket = f"unix://{self.folder}/docker.sock"
        self._processes: list[subprocess.Popen] = []
        self._cgroup = Path(tempfile.mkdtemp(prefix=f"dfs-test-{name}-", dir=_own_cgroup()))
        self._init = 0

    def boot(self, url: str) -> None:
        """Start the first process, the plugin and the engine."""
        self._start_init()
        options = ["--folder", self.folder / "volumes", "-o", f"token_file={self.token_file}"]
        self._start("plugin", sys.executable, ROOT / "dfs.py", "--url", url, "volume-plugin", *options)
        wait_until(Path(f"/proc/{self._init}/root/run/docker/plugins/dfs.sock").exists, "the plugin listens")
        self.start_engine()
        self._import_image()

    def _start_init(self, script: str = "") -> None:
        """Create the namespaces, and run `script` in them."""
        namespaces = ["unshare", "--mount", "--uts", "--cgroup", "--pid", "--kill-child", "--mount-proc"]
        command = [*self.command_prefix, *namespaces, "sh", "-c", _BOOT.format(script=script), self.name]
        (self.folder / "boot.log").unlink(missing_ok=True)
        first = self._spawn("boot", self._cgroup, *command)
        wait_until(lambda: self.log("boot"), f"{self.name} boots")
        assert self.log("boot") == "booted\n"
        self._init = _child_of(first)
        (self._cgroup / "system").mkdir()  # a cgroup with processes cannot pass controllers on to containers
        for pid in (self._cgroup / "cgroup.procs").read_text().split():
            (self._cgroup / "system/cgroup.procs").write_text(pid)

    def _import_image(self) -> None:
        subprocess.run(self.command("import", "-", IMAGE), input=_image(), capture_output=True, check=True)

    def start_engine(self) -> None:
        options = [*self.engine_options, "--host", self.socket, "--data-root", self.folder / "docker"]
        self.engine = self._start("dockerd", "dockerd", *options)

        def answers() -> bool:
            assert self.engine.poll() is None, self.log("dockerd")
            return self.attempt("version").returncode == 0

        wait_until(answers, f"dockerd on {self.name} answers", pause_s=0.3)

    def end_engine(self, number: signal.Signals) -> None:
        """Send dockerd a signal, and wait until it has ended. SIGKILL leaves the containers running."""
        os.kill(_child_of(self.engine), number)
        self.engine.wait(DEADLINE_S)

    def pause(self) -> None:
        """Freeze every process. The kernel still acknowledges packets."""
        (self._cgroup / "cgroup.freeze").write_text("1")

    def resume(self) -> None:
        (self._cgroup / "cgroup.freeze").write_text("0")

    def kill(self) -> None:
        """Kill every process at once."""
        (self._cgroup / "cgroup.kill").write_text("1")
        wait_until(lambda: "populated 0" in (self._cgroup / "cgroup.events").read_text(), f"{self.name} is dead")
        for process in self._processes:
            process.wait(DEADLINE_S)

    def remove(self) -> None:
        if self._cgroup.exists():
            self.kill()
        for folder, _, _ in os.walk(self._cgroup, topdown=False):
            Path(folder).rmdir()

    def kill_containers(self) -> None:
        """Kill the containers without asking the engine."""
        for cgroup in self._cgroup.glob("docker/*/"):
            (cgroup / "cgroup.kill").write_text("1")
        wait_until(lambda: not self.container_processes(), "the containers have ended")

    def container_processes(self) -> list[int]:
        """Return the processes of all containers, without asking the engine."""
        return self._processes_in("docker/*")

    def plugin_processes(self) -> list[int]:
        """Return the plugin's process and all that it has started."""
        return [pid for pid in self._processes_in("plugin") if Path(f"/proc/{pid}/comm").read_text() != "nsenter\n"]

    def attempt(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        """Run `docker WORDS`, which may fail."""
        return subprocess.run(self.command(*words), capture_output=True, text=True, timeout=2 * DEADLINE_S)

    def docker(self, *words: str | Path) -> str:
        done = self.attempt(*words)
        assert done.returncode == 0, f"{self.name}: docker {shlex.join(map(str, words))}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def shell(self, volume: str, script: str, *options: str) -> subprocess.CompletedProcess[str]:
        """Run a script with a volume at /data. No driver is named, so Docker may fall back to a local volume."""
        return self.attempt("run", "--rm", *PROGRAMS, "-v", f"{volume}:/data", *options, IMAGE, "sh", "-c", script)

    def hold(self, volume: str, *options: str) -> str:
        """Start an idle container with a volume at /data, and return its id."""
        return self.docker("run", "--detach", *PROGRAMS, "-v", f"{volume}:/data", *options, IMAGE, "sleep", "infinity")

    def volumes(self, driver: str) -> list[str]:
        return self.docker("volume", "ls", "--quiet", "--filter", f"driver={driver}").split()

    def log(self, name: str) -> str:
        path = self.folder / f"{name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def _processes_in(self, cgroups: str) -> list[int]:
        found = []
        for path in self._cgroup.glob(f"{cgroups}/cgroup.procs"):
            with contextlib.suppress(OSError):  # the cgroup has been removed
                found += map(int, path.read_text().split())
        return found

    def command(self, *words: str | Path) -> list[str | Path]:
        return ["docker", "--host", self.socket, *words]

    def _start(self, name: str, *words: str | Path) -> subprocess.Popen:
        """Start a service in the host's namespaces, in a cgroup of its own."""
        (self._cgroup / name).mkdir(exist_ok=True)
        return self._spawn(name, self._cgroup / name, "nsenter", "--all", "--target", str(self._init), *words)

    def _spawn(self, name: str, cgroup: Path, *words: str | Path) -> subprocess.Popen:
        command = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', cgroup, *words]
        env = environment_of(ROOT, DOCKER_HOST=self.socket, DFS_LOCAL_SOCKET="off")
        with (self.folder / f"{name}.log").open("ab") as log:
            self._processes.append(subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        return self._processes[-1]


class Site:
    """Hosts and a DFS cluster outside them, on one network. `admin` is a client with an admin token."""

    def __init__(self, cluster: Cluster, network: Network, hosts: list[Host], admin: HttpNameNode) -> None:
        self.cluster = cluster
        self.folder = cluster.folder
        self.network = network
        self.hosts = hosts
        self.admin = admin

    def form_swarm(self) -> None:
        """Make the first host the manager of a swarm, and the others its workers."""
        manager, *workers = self.hosts
        manager.docker("swarm", "init", "--advertise-addr", manager.env["DFS_HOST"])
        token = manager.docker("swarm", "join-token", "--quiet", "worker")
        for worker in workers:
            worker.docker("swarm", "join", "--token", token, manager.env["DFS_HOST"])

    def wait_serving(self) -> None:
        def is_serving() -> bool:
            status = self.admin.status()
            states = [node.state for node in status.nodes]
            return status.metadata.state == "open" and states == ["alive"] * len(self.cluster.datanodes)

        wait_until(is_serving, "the cluster serves", pause_s=0.2)

    def logs(self) -> str:
        tails = [
            "\n".join([f"--- {host.name}: {name}", *NOISE.sub("", host.log(name)).splitlines()[-25:]])
            for host in self.hosts
            for name in ("dockerd", "plugin", "volumes/mount")
        ]
        if self.hosts[0].engine.poll() is None and (services := self.hosts[0].attempt("service", "ls", "-q").stdout):
            tails.append(self.hosts[0].attempt("service", "ps", "--no-trunc", *services.split()).stdout)
        return "\n".join([*tails, self.cluster.logs()])


@contextlib.contextmanager
def running_site(folder: Path, names: Sequence[str], **settings: str) -> Iterator[Site]:
    """Start a closed cluster with the namenode's `settings`, and hosts whose plugins may write /volumes."""
    require("docker", "dockerd", "ip", "nft")
    if os.geteuid() != 0 or not Path("/dev/fuse").exists():
        pytest.skip("needs root and /dev/fuse")
    with contextlib.ExitStack() as stack:
        cluster = Cluster(folder, 3, DFS_AUTH="required", **settings)
        hosts = []
        for name in names:
            hosts.append(Host(name, folder))
            stack.callback(hosts[-1].remove)
        network = Network([*cluster.servers, *hosts])
        stack.callback(network.close)
        stack.callback(cluster.stop)
        cluster.url = f"{cluster.namenode.url}/"
        for datanode in cluster.datanodes:
            datanode.env["DFS_NAMENODE_URL"] = cluster.url
        for server in cluster.servers:
            server.start()
        site = Site(cluster, network, hosts, stack.enter_context(_log_in(cluster)))
        site.wait_serving()
        token = site.admin.create_token("/volumes").token
        for host in hosts:
            host.token_file.write_text(token)
            host.boot(cluster.url)
        yield site


def _log_in(cluster: Cluster) -> HttpNameNode:
    folder = Path(cluster.namenode.env["DFS_DB_PATH"])
    wait_until((folder / "cluster.key").exists, "the namenode has its key")
    done = run_cli(ROOT, cluster.url, "token", "create", "--admin", "--json", "--data-dir", folder)
    assert done.returncode == 0, done.stderr
    return HttpNameNode(cluster.url, timeout_s=DEADLINE_S, token=json.loads(done.stdout)["token"])
