"""Blocks on their way to datanodes: what is known of those that took them when somebody uses the block at last."""

from __future__ import annotations

import pytest

from dfslib.errors import Unavailable
from dfslib.model import NodeId
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.runtime.system import EXECUTOR
from dfslib.transfer.fan_out import FanOutResult
from dfslib.wire.messages import JoinRequest
from tests.fixtures.blocks import block_context, block_writer
from tests.fixtures.memory_engine import MemoryEngine

NODE = NodeId("a")


def join(registry: Registry, incarnation: str) -> None:
    request = JoinRequest(NODE, "", 1, 8181, "", "", 100, 10, 90, 1, incarnation=incarnation)
    registry.report(registry.join(request, "http://h:1", 0.0, 0), 0.0, first=True, last=True)


def is_doubted(registry: Registry) -> bool:
    node = registry.get(NODE)
    assert node is not None
    return node.needs_report


@pytest.fixture
def registry() -> Registry:
    made = Registry(5.0, 60.0)
    join(made, "first")
    return made


@pytest.fixture
def writer(registry: Registry) -> BlockWriter:
    return block_writer(block_context(MemoryEngine(EXECUTOR), registry, replication=-1, min_replicas=1))


def test_a_process_that_ended_before_its_block_was_used_is_followed_by_one_that_reports(
    registry: Registry, writer: BlockWriter
) -> None:
    block, _ = writer.grant(1)
    join(registry, "second")
    assert not is_doubted(registry)
    writer.release(block, [NODE], used=True)
    assert is_doubted(registry)


def test_the_process_that_took_the_block_is_believed(registry: Registry, writer: BlockWriter) -> None:
    block, _ = writer.grant(1)
    join(registry, "first")  # the namenode did not know it for a moment
    writer.release(block, [NODE], used=True)
    later, _ = writer.grant(1)
    writer.release(later, [NODE], used=True)
    assert not is_doubted(registry)


def test_a_datanode_that_failed_reports_again_when_the_block_is_in_flight_no_more(
    registry: Registry, writer: BlockWriter
) -> None:
    block, _ = writer.grant(1)
    other = NodeId("b")
    writer.accept(FanOutResult(block, 1, 0, (other,), {NODE: Unavailable("too slow")}, (NODE,)), 1)
    registry.joined(NODE, "first").needs_report = False  # it has reported the block, which was left alone
    writer.release(block, [other], used=True)
    assert is_doubted(registry)
