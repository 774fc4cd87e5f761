"""The executable, a folder for it to unpack into, and clusters to run it beside."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.conftest import make_cluster
from tests.cluster.harness.real_cluster import ROOT

__all__ = ["make_cluster"]


@pytest.fixture(scope="session")
def executable(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """`dist/dfs`. What it unpacks goes away with the tests' own files."""
    path = ROOT / "dist" / "dfs"
    assert path.exists(), "make dist makes it"
    before = os.environ.get("XDG_CACHE_HOME")
    os.environ["XDG_CACHE_HOME"] = str(tmp_path_factory.mktemp("cache"))
    yield path
    if before is None:
        del os.environ["XDG_CACHE_HOME"]
    else:
        os.environ["XDG_CACHE_HOME"] = before
