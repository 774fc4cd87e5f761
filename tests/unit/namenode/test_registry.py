"""The states of datanodes over time; the clock is a number."""

from __future__ import annotations

import pytest

from dfslib.errors import UnknownNode
from dfslib.model import NodeId
from dfslib.namenode.cluster.membership.registry import Datanode, NodeState, Registry
from dfslib.tree.records import NodeRecord
from dfslib.wire.messages import HeartbeatRequest, JoinRequest

SUSPECT_S, DEAD_S = 5.0, 60.0
NODE = NodeId("a")


def joined(registry: Registry, now_s: float) -> Datanode:
    node = registry.join(JoinRequest(NODE, "", 1, 8181, "", "", 100, 10, 90, 1), "http://h:1", now_s, 0)
    assert registry.state(node, now_s) is NodeState.SUSPECT
    node.reported = True
    return node


def beat(registry: Registry, now_s: float, *, free: int = 90, leaving: bool = False) -> Datanode:
    return registry.heartbeat(HeartbeatRequest(NODE, 100, 10, free, 1, leaving), now_s, 0)


def test_silence() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    node = joined(registry, 100.0)
    for now_s, state in ((100.0, "alive"), (104.9, "alive"), (105.0, "suspect"), (160.0, "dead")):
        assert registry.state(node, now_s) == state
    beat(registry, 161.0)
    assert registry.state(node, 161.0) is NodeState.ALIVE


def test_a_lost_connection_is_noticed_at_once_unless_it_was_heard_since() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    node = joined(registry, 0.0)
    beat(registry, 1.0)
    count = node.beat
    beat(registry, 2.0)
    assert not registry.lost(NODE, count)
    assert registry.state(node, 2.0) is NodeState.ALIVE
    assert registry.lost(NODE, node.beat)
    assert registry.state(node, 2.0) is NodeState.SUSPECT
    assert registry.state(node, 2.0 + DEAD_S - 0.1) is NodeState.SUSPECT
    assert registry.state(node, 2.0 + DEAD_S) is NodeState.DEAD
    beat(registry, 63.0)
    assert registry.state(node, 63.0) is NodeState.ALIVE


def test_a_restart_of_the_namenode_gives_datanodes_time() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    registry.restore([NodeRecord(NODE, "http://h:1", "http://h:1", 100, 10, 1, 0, True)], 1000.0)
    node = registry.get(NODE)
    assert node is not None
    assert registry.state(node, 1000.0) is NodeState.SUSPECT
    assert registry.state(node, 1000.0 + DEAD_S) is NodeState.DEAD
    with pytest.raises(UnknownNode):
        beat(registry, 1001.0)
    assert joined(registry, 1002.0).drained


def test_leaving_draining_and_full() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    node = joined(registry, 0.0)
    assert registry.is_writable(node, 0.0)
    registry.refused_for_space(NODE)
    assert not registry.is_writable(node, 0.0)
    beat(registry, 1.0)
    assert registry.is_writable(node, 1.0)
    beat(registry, 2.0, free=0)
    assert not registry.is_writable(node, 2.0)
    registry.drain(NODE, True)
    assert registry.state(node, 2.0) is NodeState.DRAINING
    assert registry.readable(2.0) == [node]
    assert registry.alive(2.0) == []
    registry.drain(NODE, False)
    beat(registry, 3.0, leaving=True)
    assert registry.state(node, 3.0) is NodeState.DRAINING
    assert registry.readable(3.0) == []


def test_slowness_is_remembered_for_longer_each_time() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    node = joined(registry, 0.0)
    registry.slowed(NODE, 0.0)
    assert registry.is_slow(node, 9.9)
    assert not registry.is_slow(node, 10.0)
    registry.slowed(NODE, 11.0)
    assert registry.is_slow(node, 30.9)
    registry.slowed(NODE, 1000.0)
    assert not registry.is_slow(node, 1010.0)


def test_a_datanode_that_a_write_was_given_up_for_reports_again_once_it_is_well() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    node = joined(registry, 0.0)
    registry.report(node, 0.0, first=True, last=True)
    assert not registry.wants_report(node, 100.0)
    registry.schedule_report(NODE)
    beat(registry, 100.0)  # after a silence: no sign yet that it has done what it was sent
    assert not registry.wants_report(node, 100.0)
    for second in range(101, 105):
        beat(registry, float(second))
        node.last_contact_s = second + 0.9  # it was held until then
    assert registry.wants_report(node, 104.0)
    assert not registry.wants_report(node, 104.0)
    registry.report(node, 105.0, first=True, last=False)
    registry.report(node, 107.0, first=False, last=True)
    registry.schedule_report(NODE)
    for second in range(108, 145):
        beat(registry, float(second))
    assert not registry.wants_report(node, 144.0)  # it took two seconds, so the next one waits for forty
    assert registry.wants_report(node, 145.0)


def test_a_heartbeat_before_the_report_is_refused() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    joined(registry, 0.0).reported = False
    with pytest.raises(UnknownNode):
        beat(registry, 1.0)


def test_a_datanode_kept_with_a_url_that_is_none_is_known_and_harms_nobody() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    registry.restore([NodeRecord(NODE, "http://[", "http://[", 1, 0, 0, 0)], 0.0)
    (node,) = registry.all()
    assert node.host == "http://["
    assert not registry.readable(0.0)


def test_readers_are_sent_to_those_that_were_heard_of_just_now() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    node = joined(registry, 100.0)
    other = registry.join(JoinRequest("b", "", 1, 8181, "", "", 100, 10, 90, 1), "http://h:2", 103.0, 0)
    other.reported = True
    assert registry.prompt(101.0) == [node, other]
    assert registry.prompt(103.0) == [other]
    assert registry.prompt(104.9) == [other]
    assert registry.prompt(105.5) == [other]
    assert registry.prompt(109.0) == []


@pytest.mark.parametrize(
    ("drained", "leaving", "incarnation", "now_s", "state"),
    [
        (False, False, "first", 1.0, NodeState.ALIVE),
        (True, False, "first", 1.0, NodeState.DRAINING),
        (False, True, "first", 1.0, NodeState.SUSPECT),
        (True, False, "second", 1.0, NodeState.SUSPECT),
        (True, False, "first", SUSPECT_S, NodeState.SUSPECT),
    ],
)
def test_a_process_that_was_there_all_the_time_joins_again_as_what_it_was(
    drained: bool, leaving: bool, incarnation: str, now_s: float, state: NodeState
) -> None:
    def join(name: str, at_s: float) -> Datanode:
        request = JoinRequest(NODE, "", 1, 8181, "", "", 100, 10, 90, 1, incarnation=name)
        return registry.join(request, "http://h:1", at_s, 0)

    registry = Registry(SUSPECT_S, DEAD_S)
    registry.report(join("first", 0.0), 0.0, first=True, last=True)
    registry.drain(NODE, drained)
    registry.heartbeat(HeartbeatRequest(NODE, 100, 10, 90, 1, leaving, incarnation="first"), 0.0, 0)
    assert registry.state(join(incarnation, now_s), now_s) is state


def test_a_datanode_stays_avoided_when_it_joins_anew() -> None:
    registry = Registry(SUSPECT_S, DEAD_S)
    joined(registry, 0.0)
    with registry.avoiding(NODE):
        node = joined(registry, SUSPECT_S)
        assert not registry.is_writable(node, SUSPECT_S)
    assert registry.is_writable(node, SUSPECT_S)


def test_a_datanode_that_is_refused_for_its_version_is_not_dead_while_it_asks():
    registry = Registry(SUSPECT_S, DEAD_S)
    node = joined(registry, 100.0)
    assert not registry.refused(NODE, "0.2.0", "update it", 101.0), "another process serves as this datanode"
    assert registry.refused(NODE, "0.2.0", "update it", 150.0)
    assert not registry.refused(NODE, "0.2.0", "update it", 1000.0)
    assert (registry.state(node, 1001.0), node.refusal_at(1001.0)) == (NodeState.SUSPECT, "update it")
    assert (registry.state(node, 1000.0 + DEAD_S), node.refusal_at(1000.0 + DEAD_S)) == (NodeState.DEAD, "")


def test_a_rebooted_machine_does_not_count_twice_while_its_datanodes_return() -> None:
    registry = Registry(5, 60)
    before = {"a": "old", "b": "old", "c": "other"}
    registry.restore([NodeRecord(name, f"http://{name}", "", 1, 0, 0, 0, domain=d) for name, d in before.items()], 0.0)
    registry.join(JoinRequest("a", "", 1, 8181, "", "", 100, 10, 90, 1, domain="new"), "http://a", 1.0, 0)
    assert [node.domain for node in registry.all()] == ["new", "new", "other"]


def test_a_datanode_that_is_heard_again_is_in_the_domain_that_it_reported() -> None:
    registry = Registry(5, 60)
    for name, domain in (("a", "x"), ("b", "x"), ("b", "y")):
        registry.join(JoinRequest(name, "", 1, 8181, "", "", 100, 10, 90, 1, domain=domain), f"http://{name}", 0.0, 0)
    registry.report(registry.get("a"), 1.0, first=True, last=True)
    registry.heartbeat(HeartbeatRequest("a", 100, 10, 90, 1), 1.0, 0)
    assert [node.domain for node in registry.all()] == ["x", "y"]


@pytest.mark.parametrize("returning", "ab")
def test_a_machine_does_not_count_twice_after_a_reboot_that_one_of_its_datanodes_missed(returning) -> None:
    registry = Registry(5, 60)
    registry.restore([NodeRecord(name, f"http://{name}", "", 1, 0, 0, 0, domain="first") for name in "ab"], 0.0)
    for name, domain in (("a", "second"), (returning, "third")):
        registry.join(JoinRequest(name, "", 1, 8181, "", "", 100, 10, 90, 1, domain=domain), f"http://{name}", 1.0, 0)
    assert [node.domain for node in registry.all()] == ["third", "third"]
