"""Signals that reach server.py while it starts, or begins anew as a namenode does that has lost the lead."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.harness.real_cluster import ROOT, free_ports
from tests.deadline import DEADLINE_S

MOMENTS = ["first start", "end of the loop", "os.exec", "second start"]


def run(name: str, moment: str, *prefix: str, loop: str = "uvloop", rereads: bool = True) -> tuple[int, str]:
    """The exit status, and what it has said."""
    env = {key: value for key, value in os.environ.items() if not key.startswith("DFS_")} | {
        "PYTHONPATH": str(Path(__file__).parents[1] / "harness"),
        "DFS_NODE_CLASS": "signalled_node.SignalledNode",
        "DFS_HOST": "127.0.0.1",
        "DFS_PORT": str(free_ports(1)[0]),
        "DFS_LOG_LEVEL": "WARNING",
        "SIGNAL": name,
        "MOMENT": moment,
        "LOOP": loop,
        "REREADS": "true" if rereads else "",
    }
    command = [*prefix, sys.executable, str(ROOT / "server.py")]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=DEADLINE_S)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize(("name", "loop"), [("SIGTERM", "uvloop"), ("SIGINT", "asyncio")])
def test_it_stops_whenever_it_is_told_to(name: str, loop: str, moment: str) -> None:
    assert run(name, moment, loop=loop) == (0, "")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes a namespace of processes")
@pytest.mark.parametrize("moment", MOMENTS)
def test_so_does_the_first_process_of_a_container(moment: str) -> None:
    assert run("SIGTERM", moment, "unshare", "--pid", "--kill-child") == (0, "")


@pytest.mark.parametrize("moment", MOMENTS)
def test_sighup_does_not_end_a_server_that_has_files_to_read_again(moment: str) -> None:
    assert run("SIGHUP", moment, loop="asyncio") == (0, "serves again\n")


def test_sighup_ends_one_that_has_none() -> None:
    assert run("SIGHUP", "os.exec", rereads=False) == (-signal.SIGHUP, "")
