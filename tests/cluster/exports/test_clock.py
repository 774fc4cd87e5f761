"""An exporter's wall clock is an hour off: its files have their own times, and the cluster goes on with them.

The clock is libfaketime's (Debian's package faketime); the monotonic one stays true. Servers whose clocks jump are in
tests/simulation/cluster/test_clocks.py.
"""

from __future__ import annotations

import pytest

from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import MakeCluster
from tests.faults.wall_clock import LIBRARY as FAKETIME

HOUR_S = 3600

pytestmark = pytest.mark.skipif(FAKETIME is None, reason="needs Debian's package libfaketime")


def test_the_clock_of_an_exporter_is_its_own(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    for name, offset_s in (("early", -HOUR_S), ("late", HOUR_S)):
        clock = {"LD_PRELOAD": str(FAKETIME), "FAKETIME": f"{offset_s:+d}", "DONT_FAKE_MONOTONIC": "1"}
        exporter = Exporter(cluster, f"/{name}:rw", name, **clock)
        exporter.start()
        (exporter.root / "file").write_text("one")
        assert read_file(cluster.url, f"/fs/{name}/file").body == b"one"
        assert call(cluster.url, "PUT", f"/fs/{name}/file", b"two").status == 200
        assert read_file(cluster.url, f"/fs/{name}/file").body == b"two"
        exporter.stop()
