"""What the namenode shows to those whom it asks."""

from __future__ import annotations

import random

from dfslib.model import ID_SUFFIXES, ServerKind
from dfslib.namenode.cluster.membership.approvals import Approvals
from dfslib.namenode.cluster.membership.trust import Signed, Trust
from dfslib.runtime.system import CLOCK
from dfslib.security.keys import root_of
from dfslib.security.signatures import Signature
from dfslib.wire import routes

DATANODE, EXPORTING = "a" * 32, ID_SUFFIXES[ServerKind.EXPORTER].rjust(32, "b")


def test_an_exporter_gains_nothing_by_the_address_that_it_names() -> None:
    trust = Trust(root_of(b"secret"), CLOCK, random.Random(1), Approvals(), has_secret=True)
    for node, url in ((DATANODE, "http://host:1"), (EXPORTING, "http://host:1/blocks")):
        trust.register_address(url, Signed(Signature(node, "salt", "life", "ours", 1, ""), b"key", "root"))
    assert DATANODE in trust.headers("POST", "host", 1, routes.SYNC, {})[routes.HEADER_SIGNATURE]
    assert list(trust.headers_for_exporter("GET", "host", 1, "/blocks/healthz", {})) == [routes.HEADER_SIGNATURE]
