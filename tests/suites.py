"""Assigns every test to exactly one `make` target, by its markers and its directory.

Tests that run inside one process belong to `make test` unless they are marked `slow`. Tests that start real servers
are slow unless they are marked `smoke`. A slow test gets the marker NAME, by which `make test-NAME` selects it.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

_TESTS = Path(__file__).parent
_IN_PROCESS = {"arch": "unit", "contract": "unit", "model": "unit", "unit": "unit", "simulation": "simulation"}
_WITH_SERVERS = {
    "cluster/upgrade": "upgrade",
    "cluster": "cluster",
    "faults": "faults",
    "mount": "mount",
    "standalone": "dist",
    "swarm/agent": "agent",
    "swarm/mesh_vm": "mesh",
    "swarm": "swarm",
}
_DIRECTORIES = _IN_PROCESS | _WITH_SERVERS
"""The suite of the slow tests in each directory or file. The first match counts."""
_EXPLICIT = ("database", "plants", "seeds")
"""Suites that a test joins by its own marker, in any directory."""
SUITES = sorted({*_DIRECTORIES.values(), *_EXPLICIT})


def assign(item: pytest.Item) -> None:
    """Add `slow` and the marker of its suite to a test, unless `make test` runs it."""
    directory = next((name for name in _DIRECTORIES if item.path.is_relative_to(_TESTS / name)), None)
    if directory is None:
        raise pytest.UsageError(f"no make target runs {item.nodeid}: add its directory to tests/suites.py")
    markers = {marker.name for marker in item.iter_markers()}
    chosen = markers.intersection(SUITES)
    if len(chosen) > 1:
        raise pytest.UsageError(f"{item.nodeid} is marked for several suites: {', '.join(sorted(chosen))}")
    if chosen or "slow" in markers or (directory in _WITH_SERVERS and "smoke" not in markers):
        item.add_marker("slow")
        item.add_marker(chosen.pop() if chosen else _DIRECTORIES[directory])


def require(*programs: str | Path) -> None:
    """Skip the running test if a program is not installed. The summary of the run names the program."""
    __tracebackhide__ = True  # the summary shows the caller's line
    if missing := [str(program) for program in programs if shutil.which(program) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
