"""Volumes on two Docker engines, each with its own plugin, /run and network namespace."""

import contextlib
import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from tests.cluster.conftest import make_cluster
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.suites import require

__all__ = ["make_cluster"]

ENGINE = "mount -t tmpfs none /run && exec dockerd --bridge none --iptables=false --storage-driver vfs --data-root $0"


class Host:
    def __init__(self, folder, url, token_file, stack):
        folder.mkdir()
        self._log = stack.enter_context((folder / "log").open("wb"))
        self._stack = stack
        engine = self._start("unshare", "--mount", "--net", "sh", "-c", ENGINE, folder / "docker")
        root = Path(f"/proc/{engine.pid}/root")
        self._inside = ["nsenter", f"--mount=/proc/{engine.pid}/ns/mnt"]
        wait_until(lambda: Path(f"/proc/{engine.pid}/comm").read_text() == "dockerd\n", "the namespaces are made")
        wait_until(lambda: self.attempt("version").returncode == 0, "dockerd answers", pause_s=0.3)
        plugin = ["--url", url, "volume-plugin", "--folder", folder / "plugin", "-o", f"token_file={token_file}"]
        self._start(*self._inside, sys.executable, ROOT / "dfs.py", *plugin)
        wait_until((root / "run/docker/plugins/dfs.sock").exists, "the plugin's socket")
        with tarfile.open(folder / "shell.tar", "w", dereference=True) as image:
            for file in ["/bin/sh", *re.findall(r"/\S+", subprocess.check_output(["ldd", "/bin/sh"], text=True))]:
                image.add(file)
        self.docker("import", folder / "shell.tar", "shell")

    def _start(self, *words):
        process = subprocess.Popen(words, stdout=self._log, stderr=self._log)
        self._stack.callback(process.wait, DEADLINE_S)
        self._stack.callback(process.terminate)
        return process

    def attempt(self, *words):
        command = [*self._inside, "docker", "-H", "unix:///run/docker.sock", *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=2 * DEADLINE_S)

    def docker(self, *words):
        done = self.attempt(*words)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def write(self, volume, text):
        """Without naming a driver, so that Docker would fall back to a local volume."""
        script = f"echo {text} >> /data/f"
        return self.attempt("run", "--rm", "--network", "none", "-v", f"{volume}:/data", "shell", "sh", "-c", script)

    def local_volumes(self):
        return self.docker("volume", "ls", "-q", "--filter", "driver=local").split()


def test_a_volume_never_becomes_local_on_another_host(make_cluster, tmp_path):
    require("dockerd")
    if os.geteuid() != 0 or not Path("/dev/fuse").exists():
        pytest.skip("needs root and /dev/fuse")
    cluster = make_cluster(1)
    with administering(cluster) as admin, contextlib.ExitStack() as stack:
        good, narrow = admin.create_token("/volumes").token, admin.create_token("/elsewhere").token
        for name in ("one", "two"):
            (tmp_path / f"{name}.token").write_text(good)
        one, two = (Host(tmp_path / name, cluster.url, tmp_path / f"{name}.token", stack) for name in ("one", "two"))

        one.docker("volume", "create", "-d", "dfs", "-o", "subdir=/volumes/projects", "web")
        assert [host.write("web", "hello").stderr for host in (one, two)] == ["", ""]
        assert admin.cat("/volumes/projects/f") == b"hello\nhello\n"

        (tmp_path / "two.token").write_text(narrow)
        one.docker("volume", "create", "-d", "dfs", "hidden")
        assert "needs a token that may write /volumes/.docker" in two.write("hidden", "lost").stderr
        (tmp_path / "two.token").write_text(good)
        assert two.write("hidden", "found").stderr == ""
        assert admin.cat("/volumes/hidden/f") == b"found\n"

        cluster.namenode.kill()
        assert "docker volume rm new" in two.write("new", "lost").stderr
        assert two.local_volumes() == []
        two.docker("volume", "rm", "new")
        two.docker("volume", "create", "new")
        assert (two.write("new", "local").stderr, two.local_volumes()) == ("", ["new"])

        cluster.namenode.start()
        admin.stat("/")  # waits for the namenode
        two.docker("volume", "rm", "web")
        wait_until(lambda: one.docker("volume", "ls", "-q") == "hidden", "the removal is seen", pause_s=0.5)
        assert admin.exists("/volumes/projects/f")
