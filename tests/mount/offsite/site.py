"""A cluster and the `dfs offsite` commands for it."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from dfs import HttpNameNode
from dfs.offsite import OffsiteRunner
from dfslib.offsite.workspace import FOLDER
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.minio import KEY
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S

PASSWORD = "the repository's $password"
SECRETS = f"RESTIC_PASSWORD={PASSWORD}\nAWS_ACCESS_KEY_ID={KEY.access_key}\nAWS_SECRET_ACCESS_KEY={KEY.secret_key}\n"
"""A secrets file. Without keys, restic would look for a cloud's metadata service."""
SLOW = {"RESTIC_OPTIONS": "--limit-upload 64 --limit-download 64"}
"""In KiB/s, so that a run with a few MiB lasts until the test interrupts it."""


class Site:
    def __init__(self, cluster, is_open):
        self.cluster = cluster
        self.token = "" if is_open else make_admin(cluster)
        self.dfs = HttpNameNode(cluster.url, token=self.token or None)
        self.runner = OffsiteRunner(self.dfs)
        self.id = self.dfs.status().cluster_id
        self._processes = []

    def use_token(self, token):
        self.token = token
        self.dfs.transport.use_token(token)

    def start(self, *arguments, **variables):
        env = os.environ | {"DFS_URL": self.cluster.url, "DFS_TOKEN": self.token} | variables
        command = [sys.executable, ROOT / "dfs.py", "offsite", *arguments]
        self._processes.append(
            subprocess.Popen(command, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        )
        return self._processes[-1]

    def attempt(self, *arguments, **variables):
        process = self.start(*arguments, **variables)
        output = process.communicate(timeout=3 * DEADLINE_S)
        return subprocess.CompletedProcess(arguments, process.returncode, *output)

    def run(self, *arguments, **variables):
        done = self.attempt(*arguments, **variables)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def fail(self, *arguments, **variables):
        done = self.attempt(*arguments, **variables)
        assert done.returncode == 1, done
        assert "Traceback" not in done.stderr
        return done.stderr

    def back_up(self):
        return json.loads(self.run("run", "cloud", "--json"))

    def findings(self):
        return {one.code for one in self.dfs.status().health.findings if one.code.startswith(("offsite", "rebuild"))}

    def mounts(self):
        lines = Path("/proc/self/mountinfo").read_text().splitlines()
        return [line.split()[4] for line in lines if f" {FOLDER}/{self.id}" in line]

    def leftovers(self):
        return self.mounts() + [one.name for one in self.dfs.snapshots() if one.kind == "named"]

    def close(self):
        for process in self._processes:
            if process.poll() is None:
                process.terminate()
            if not process.stdout.closed:
                process.communicate(timeout=DEADLINE_S)
        self.dfs.close()
        for path in self.mounts():
            subprocess.run(["umount", "--lazy", path], check=True)
        for path in FOLDER.glob(f"{self.id}-*"):
            shutil.rmtree(path)


def descendants(pid):
    """Return the command line of each process below this one, by process id."""
    found = {}
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            found |= {int(child): Path(f"/proc/{child}/cmdline").read_bytes()} | descendants(child)
    return found


def wait_for_restic(process, command):
    def is_running():
        assert process.poll() is None, process.communicate()
        return any(f"\0{command}\0".encode() in line for line in descendants(process.pid).values())

    wait_until(is_running, f"restic {command} runs")


def kill_all(process):
    """Kill a command and all that it has started at once, so that nothing can clean up."""
    pids = [process.pid, *descendants(process.pid)]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
    process.wait()


def restic(repository, *arguments):
    """Run plain restic, without DFS."""
    env = os.environ | dict(line.split("=", 1) for line in SECRETS.splitlines())
    command = [os.environ["DFS_RESTIC"], "-r", repository, *arguments]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 0, done.stderr
    return done.stdout
