"""However many mounts there are, a scrape has a bound."""

from __future__ import annotations

import pytest

from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions import metrics
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import with_mounts


def test_of_too_many_mounts_those_that_lost_something_have_metrics(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics, "MOUNTS_MAX", 2)

    async def run(namenode: InProcess, *_: VFS) -> None:
        namenode.sessions.all()[2].lost = 1
        count, *families = metrics.MountsCollector(namenode.sessions).collect()
        assert count.samples[0].value == 3
        assert {tuple(sample.labels["mount"] for sample in family.samples) for family in families} == {("m2", "m0")}

    with_mounts(3, run)
