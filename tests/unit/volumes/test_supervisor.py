"""The first process of an agent's container, with its paths in a temporary directory and no engine."""

import os
import subprocess
import sys

import pytest

from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S

PROGRAM = """
import sys
from pathlib import Path
from dfslib.volumes.agent import layout, supervisor
top = Path(sys.argv[1])
layout.PLUGINS = layout.HOST_ROOT = top
layout.CURRENT, layout.ENGINE_SOCKET = top / "current", top / "docker.sock"
layout.folder_of = lambda driver: top / "volumes"
supervisor.main("agent", "dfs", "state", "--no-such-option")
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_container_stays_while_its_plugin_keeps_crashing_and_closes_its_folder(tmp_path):
    (tmp_path / "current").write_text("agent")
    (tmp_path / "volumes").mkdir(0o755)
    log = tmp_path / "log"
    with log.open("w") as file:
        command = [sys.executable, "-c", PROGRAM, tmp_path]
        process = subprocess.Popen(command, cwd=ROOT, stderr=file, env={"PATH": os.defpath})
    try:
        wait_until(lambda: log.read_text().count("the volume plugin has exited") >= 2, "it has crashed twice")
    finally:
        process.terminate()
        process.wait(DEADLINE_S)
    assert "removing the container" not in log.read_text()
    assert (tmp_path / "volumes").stat().st_mode & 0o777 == 0o700
