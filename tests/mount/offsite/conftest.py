"""Fixtures for off-site backups with real restic, a real mount and real servers."""

import os

import pytest

from dfslib.offsite.restic import find_restic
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
def make_site(make_cluster):
    made = []

    def make(datanodes=1, is_open=False):
        made.append(Site(make_cluster(datanodes), is_open))
        return made[-1]

    yield make
    for site in made:
        site.close()


@pytest.fixture
def site(make_site):
    return make_site()
