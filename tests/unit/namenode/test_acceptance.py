"""Operators may say twice who is let in: the first answer was lost, or the request was broken off."""

from __future__ import annotations

import asyncio
import random
from unittest.mock import Mock

import pytest

from dfslib.errors import Unproven
from dfslib.model import NodeId
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.namenode.cluster.membership.acceptance import Acceptance
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.runtime.system import CLOCK, EXECUTOR
from dfslib.security.keys import root_of
from tests.fixtures.memory_engine import MemoryEngine

NODE = NodeId("a" * 32)
ADDRESS = "192.0.2.1"


def test_an_approval_that_is_repeated_takes_no_key_away() -> None:
    asyncio.run(_approve_twice())


async def _approve_twice() -> None:
    engine, registry, cluster = MemoryEngine(EXECUTOR, chance=random.Random(1)), Registry(2, 5), Cluster()
    cluster.known("c" * 32, 0)
    cluster.state = State.OPEN
    trust = Trust(root_of(b"secret"), CLOCK, random.Random(1), registry.approvals, has_secret=True)
    clients, policy = Mock(had_token=lambda: False), Policy(False, None, None, None, None, False)
    acceptance = Acceptance(engine, trust, cluster, registry, clients, policy)
    with pytest.raises(Unproven):
        await acceptance.enrol(NODE, ADDRESS, is_vouched=False)
    first = asyncio.create_task(acceptance.approve(NODE))
    await asyncio.sleep(0)
    first.cancel()
    salt = (await acceptance.enrol(NODE, ADDRESS, is_vouched=False)).salt
    acceptance.joined(NODE)
    await acceptance.approve(NODE)
    assert registry.approvals.accepts(NODE, salt)
