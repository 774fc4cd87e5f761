"""The image in an archive, and swarms of hosts that have it."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.cluster.harness.real_cluster import ROOT
from tests.suites import require
from tests.swarm import engine
from tests.swarm.agent.swarm import DFS_IMAGE, running_swarm, saved_image


@pytest.fixture(scope="session")
def images(tmp_path_factory):
    """An archive for `docker load`."""
    require("ip", "nft", "iptables")
    if reason := engine.missing() or ("" if Path("/dev/fuse").exists() else "needs /dev/fuse"):
        pytest.skip(f"Docker cannot run here: {reason}")
    archive = saved_image(tmp_path_factory.mktemp("images"), ROOT, DFS_IMAGE)
    yield archive
    archive.unlink()


@pytest.fixture
def make_swarm(tmp_path, images):
    """`make_swarm(*host_names)` starts hosts, of which the first is the manager of a swarm."""
    with contextlib.ExitStack() as stack:

        def make(*names):
            swarm = stack.enter_context(running_swarm(tmp_path, names, images))
            stack.callback(lambda: print(swarm.report()))  # pytest shows it for a failed test
            return swarm

        yield make
