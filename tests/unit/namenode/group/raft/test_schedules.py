"""Groups under random schedules (schedules.py), and faults of Raft that such schedules have to find."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dfslib.namenode.replication.raft import leading
from dfslib.namenode.replication.raft.core import Core, HardState, Write
from dfslib.namenode.replication.raft.messages import AskVote
from tests.interleaving import chance
from tests.unit.namenode.group.raft.members import Disk
from tests.unit.namenode.group.raft.schedules import run

COUNT = 100


def test_nothing_breaks_the_properties_of_raft() -> None:
    seeds = chance()
    for _ in range(COUNT):
        run(seeds.getrandbits(32))


def find(broken: str) -> None:
    """Return once some schedule has shown that."""
    for seed in range(5000):
        try:
            run(seed)
        except AssertionError as error:
            if broken in str(error):
                return
    pytest.fail(f"no schedule has shown that one {broken}")


def test_a_member_that_forgets_its_vote_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    take = Disk.take

    def forgetting(disk: Disk, write: Write) -> None:
        take(disk, write._replace(state=HardState(max(write.state.term - 1, 1))))

    monkeypatch.setattr(Disk, "take", forgetting)
    find("lead in term")


def test_a_member_that_elects_whoever_asks_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = Core._handle_vote_request

    def friendly(core: Core, message: AskVote) -> None:
        asked(core, replace(message, log_term=1000))

    monkeypatch.setattr(Core, "_handle_vote_request", friendly)
    find("leads without entry")


def test_a_lease_that_is_too_long_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leading, "LEASE_S", 5.0)
    find("answers, and has no")
