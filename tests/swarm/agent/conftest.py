"""The image in an archive, and swarms of hosts that have it."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.suites import require
from tests.swarm import engine
from tests.swarm.agent.swarm import running_swarm


@pytest.fixture(scope="session")
def images(tmp_path_factory):
    """An archive for `docker load`. The engine that builds it changes nothing in the machine's network."""
    require("ip", "nft", "iptables")
    if reason := engine.missing() or ("" if Path("/dev/fuse").exists() else "needs /dev/fuse"):
        pytest.skip(f"Docker cannot run here: {reason}")
    folder = tmp_path_factory.mktemp("images")
    with contextlib.ExitStack() as stack:
        if not engine.variables():
            stack.enter_context(
                engine.running_engine(folder, "--bridge=none", "--iptables=false", "--ip-forward=false")
            )
        engine.command("save", "--output", folder / "images.tar", engine.build_image())
    yield folder / "images.tar"
    (folder / "images.tar").unlink()


@pytest.fixture
def make_swarm(tmp_path, images):
    """`make_swarm(*host_names)` starts hosts, of which the first is the manager of a swarm."""
    with contextlib.ExitStack() as stack:

        def make(*names):
            swarm = stack.enter_context(running_swarm(tmp_path, names, images))
            stack.callback(lambda: print(swarm.report()))  # pytest shows it for a failed test
            return swarm

        yield make
