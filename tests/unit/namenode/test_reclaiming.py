"""Unused blocks are deleted early only when every datanode has reported its downloads."""

from __future__ import annotations

from types import SimpleNamespace

from dfslib.namenode.blocks.reclaiming import ReclaimPolicy
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.tree.records import NodeRecord
from dfslib.wire.messages import HeartbeatRequest, JoinRequest
from tests.fixtures.blocks import block_context


def test_a_new_leader_waits_for_datanodes_that_have_not_joined_it() -> None:
    def join_full(name, downloading):
        node = registry.join(JoinRequest(name, "", 1, 8181, "", "", 100, 100, 0, 1), f"http://{name}", 5.0, 0)
        registry.report(node, 5.0, first=True, last=True)
        registry.heartbeat(HeartbeatRequest(name, 100, 100, 0, 1, downloading=downloading), 5.0, 0)
        return reclaiming.assess()

    registry = Registry(5, 60)
    registry.restore([NodeRecord(name, f"http://{name}", "", 1, 0, 0, 0) for name in "ab"], 0.0)
    reclaiming = ReclaimPolicy(block_context(None, registry, lambda: 5.0), SimpleNamespace(copied=1), 60)
    assert join_full("a", []).unused_by_s < 0
    found = join_full("b", [7])
    assert (found.is_urgent, found.needed, found.unused_by_s > 0) == (True, {7}, True)
