"""What happens to each kind of `docker run` when the process of its mount crashes."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.swarm.hosts import IMAGE, PROGRAMS

ONCE = "if test -e /data/$0; then echo again >> /data/$0; else echo first > /data/$0; sync /data/$0; "
ONCE += "echo first half; sleep infinity; fi"
"""Hangs in its first run, and succeeds in the second."""


def crash_mounts(host):
    for pid in host.plugin_processes():
        with contextlib.suppress(OSError):
            if b"--mount-process" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)


def test_detached_containers_return_and_commands_that_somebody_waits_for_fail(make_site):
    (host,) = make_site("only").hosts
    host.docker("volume", "create", "--driver", "dfs", "work")
    detached = [host.hold("work", "--rm"), host.hold("work")]

    def all_write():
        return all(host.attempt("exec", one, "touch", "/data/f").returncode == 0 for one in detached)

    with contextlib.ExitStack() as stack:
        clients = []
        for name, option in (("removed", "--rm"), ("fed", "--interactive")):
            words = ["run", option, "--name", name, *PROGRAMS, "-v", "work:/data", IMAGE, "sh", "-c", ONCE, name]
            client = subprocess.Popen(host.command(*words), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            stack.enter_context(client)
            stack.callback(client.kill)
            assert client.stdout.readline() == b"first half\n"
            clients.append(client)
        crash_mounts(host)
        assert [client.wait(DEADLINE_S) for client in clients] == [137, 137]
    wait_until(all_write, "the detached containers are restarted", pause_s=0.5)

    crash_mounts(host)
    wait_until(all_write, "they survive a crash loop", pause_s=0.5)
    assert "delaying a restart" in host.log("plugin")
    assert host.shell("work", "cat /data/removed /data/fed").stdout == "first\nfirst\n"
