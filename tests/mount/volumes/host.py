"""A host for the volume plugin's tests: the real plugin and mounts, with stand-ins for dockerd and containers."""

import contextlib
import http.client
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import attempt

ENGINE = """
import ctypes, os, socket, sys, threading
ctypes.CDLL(None).prctl(15, b"dockerd")  # PR_SET_NAME
listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1])
listener.listen(100)

def answer_pings():
    while True:
        try:
            with listener.accept()[0] as connection:
                with open(sys.argv[1] + ".log", "ab") as log:
                    log.write(connection.recv(4096))
                body = b"[]" if os.path.exists(sys.argv[1] + ".idle") else b"OK"  # no container runs
                connection.sendall(b"HTTP/1.1 200 OK\\r\\nContent-Length: 2\\r\\n\\r\\n" + body)
        except OSError:
            pass

threading.Thread(target=answer_pings, daemon=True).start()
print(flush=True)
for line in sys.stdin.buffer:
    method, body = line.split(b" ", 1)
    with socket.socket(socket.AF_UNIX) as plugin:
        plugin.connect(sys.argv[2])
        plugin.sendall(b"POST /%s HTTP/1.0\\r\\nContent-Length: %d\\r\\n\\r\\n%s" % (method, len(body), body))
        print(plugin.makefile().read().rpartition("\\n")[2], flush=True)
"""

CGROUPS = {
    "v1": (Path("/sys/fs/cgroup/pids"), "tasks"),
    "v2": (Path("/sys/fs/cgroup/unified"), "cgroup.controllers"),
}


class Plugin:
    """A `dfs.py volume-plugin` process with its state in a folder. Its calls come from this test, not from dockerd."""

    def __init__(self, url, folder, *options):
        self.options = options
        self.url = url
        self.folder = folder
        self.state = folder / "state"
        self.socket = folder / "dfs.sock"
        self.engine_socket = folder / "docker.sock"
        self.process = None
        self._stack = contextlib.ExitStack()

    def mounts(self):
        places = [line.split(" ")[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
        return [place for place in places if place.startswith(f"{self.folder}/")]

    def mount_processes(self):
        found = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                if {bytes(self.state), b"--mount-process"} <= set(path.read_bytes().split(b"\0")):
                    found.append(int(path.parent.name))
        return found

    def signal_mounts(self, number):
        for pid in self.mount_processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def start(self):
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [
                    sys.executable, str(ROOT / "dfs.py"), "--url", self.url, "volume-plugin",
                    "--socket", self.socket, "--folder", self.state, "--engine", self.engine_socket, *self.options,
                ],
                stderr=log,
            )  # fmt: skip
        wait_until(self.answers, "the plugin answers")

    def answers(self):
        assert self.process.poll() is None, (self.folder / "log").read_text()
        try:
            return self("Plugin.Activate")["Implements"] == ["VolumeDriver"]
        except OSError:
            return False

    def end(self, number):
        self.process.send_signal(number)
        return self.process.wait(DEADLINE_S)

    def clean_up(self):
        if self.process is not None and self.process.poll() is None:
            self.end(signal.SIGKILL)
        self.signal_mounts(signal.SIGKILL)
        self._stack.close()
        for place in reversed(self.mounts()):
            attempt(["umount", "-l", place])

    def __call__(self, method, **request):
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.settimeout(120)  # as Docker
            connection.sock.connect(str(self.socket))
            connection.request("POST", f"/{method}", body=json.dumps(request))
            return json.loads(connection.getresponse().read())
        finally:
            connection.close()

    def error(self, method, **request):
        return self(f"VolumeDriver.{method}", **request)["Err"]

    def driver(self, method, **request):
        answer = self(f"VolumeDriver.{method}", **request)
        assert answer["Err"] == "", answer["Err"]
        return answer

    def mount(self, name, user="one"):
        return Path(self.driver("Mount", Name=name, ID=user)["Mountpoint"])

    def names(self):
        return sorted(volume["Name"] for volume in self.driver("List")["Volumes"])

    def engine(self):
        """Start a process that the plugin takes for dockerd."""
        self.engine_socket.unlink(missing_ok=True)
        return Engine(self._run([sys.executable, "-c", ENGINE, self.engine_socket, self.socket]))

    def container(self, source, *, cgroups=None, recursive=False):
        """Start two processes in a container's cgroup and mount namespace, with `source` bound as Docker binds it."""
        container = secrets.token_hex(32)
        parent = _cgroup_root(cgroups) / f"dfs-test-{container[:12]}"
        cgroup = parent / (container if cgroups == "v1" else f"docker-{container}.scope")
        for directory in (parent, cgroup, cgroup / "nested"):
            directory.mkdir()
            self._stack.callback(_remove_cgroup, directory)
        target = self.folder / f"data{container[:12]}"
        target.mkdir()
        script = f"""
            echo $$ > {cgroup}/cgroup.procs && mount {"--rbind" if recursive else "--bind"} {source} {target} || exit
            sleep 1000 >/dev/null & echo $! > {cgroup}/nested/cgroup.procs
            echo; exec sleep 1000
        """
        return Container(self._run(["unshare", "--mount", "sh", "-c", script]), cgroup, target)

    def _run(self, command):
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        assert process.stdout.readline() == "\n"
        return process


class Engine:
    def __init__(self, process):
        self.process = process

    def __call__(self, method, **request):
        print(f"VolumeDriver.{method}", json.dumps(request), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def mount(self, name, user="one"):
        answer = self("Mount", Name=name, ID=user)
        assert answer["Err"] == "", answer["Err"]
        return Path(answer["Mountpoint"])

    def crash(self):
        self.process.kill()
        self.process.wait(DEADLINE_S)


class Container:
    def __init__(self, process, cgroup, target):
        self.process = process
        self._cgroup = cgroup
        self.id = cgroup.name.removeprefix("docker-").removesuffix(".scope")
        self.data = Path(f"/proc/{process.pid}/root{target}")

    @property
    def pids(self):
        return [*_members(self._cgroup), *_members(self._cgroup / "nested")]

    def stop(self):
        for pid in self.pids:
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not self.pids, "the container has stopped")


def _cgroup_root(version):
    found = {name: root for name, (root, file) in CGROUPS.items() if (root / file).exists()}
    if Path("/sys/fs/cgroup/cgroup.controllers").exists():
        found["v2"] = Path("/sys/fs/cgroup")
    root = found.get(version) if version else next(iter(found.values()), None)
    if root is None or not os.access(root, os.W_OK):
        pytest.skip(f"needs a writable cgroup hierarchy {version or ''}")
    return root


def _members(cgroup):
    return [int(pid) for pid in (cgroup / "cgroup.procs").read_text().split()]


def _remove_cgroup(cgroup):
    for pid in _members(cgroup):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)

    def is_removed():
        with contextlib.suppress(OSError):
            cgroup.rmdir()
        return not cgroup.exists()

    wait_until(is_removed, "the cgroup is removed")
