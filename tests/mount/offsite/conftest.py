"""Fixtures for off-site backups with real restic, a real mount and real servers."""

import contextlib
import os
import tempfile
from pathlib import Path

import pytest

from dfslib.offsite.restic import find_restic
from tests.cluster.harness.real_cluster import Cluster
from tests.conda import program
from tests.mount.offsite.site import SECRETS, Site


def _is_recent(path):
    try:
        return find_restic(path)
    except OSError:
        return False


@pytest.fixture(autouse=True)
def _restic(tmp_path, monkeypatch):
    if os.geteuid() != 0:
        pytest.skip("off-site runs need root")
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets/default.env").write_text(SECRETS)
    monkeypatch.setenv("DFS_RESTIC", program("restic", "restic>=0.17", _is_recent))
    monkeypatch.setenv("DFS_OFFSITE_SECRETS", str(tmp_path / "secrets"))
    monkeypatch.setenv("RESTIC_CACHE_DIR", str(tmp_path / "cache"))


@pytest.fixture
def make_site(tmp_path):
    """Each datanode is a failure domain of its own."""
    with contextlib.ExitStack() as stack:

        def make(datanodes=1, is_open=False):
            cluster = Cluster(Path(tempfile.mkdtemp(dir=tmp_path)), datanodes)
            for datanode in cluster.datanodes:
                datanode.env["DFS_FAILURE_DOMAIN"] = datanode.name
            stack.callback(cluster.stop)
            cluster.start()
            return stack.enter_context(contextlib.closing(Site(cluster, is_open)))

        yield make


@pytest.fixture
def site(make_site):
    return make_site()
