"""Scenarios as text: commands, each with what members say and do then (as etcd-io/raft has them in testdata/).

    REWRITE=1 pytest ...test_scenarios.py      writes down what happens now, to be read and kept

| command | |
|---|---|
| `group 1 2 3` | members with empty logs; `group` alone: one that waits to be added |
| `log 1 1 1 2` | of member 1, before it starts: entries of these terms, behind the one that each log begins with |
| `campaign 1` | it has heard of nobody for a while |
| `pass 0.5` | seconds, for all; what they say then is kept |
| `deliver`, `deliver 1>2` | all messages until nobody says anything more; those of one to another that wait now |
| `lose 1>2`, `double`, `reverse` | messages that wait |
| `cut 3`, `mend` | whatever goes to and from it is lost |
| `put 1 text` | an entry |
| `hold 1`, `sync 1` | its disk keeps it waiting; goes on |
| `crash 1`, `start 1`, `damage 1 3` | what is not synced is lost; damaged behind entry 3 |
| `back_up 1`, `put_back 1` | its disk is copied; it starts anew on that copy |
| `add 1 4`, `remove 1 3`, `hand 1 2` | as member 1, which leads |
| `forget 1 4`, `snapshot 2` | the log's beginning goes; a snapshot of who leads is taken |
| `show` | all members |
"""

from __future__ import annotations

import copy
import itertools
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from dfslib.namenode.replication.raft.core import Core, Write
from dfslib.namenode.replication.raft.entries import Entry
from dfslib.namenode.replication.raft.members import with_peer, without
from dfslib.namenode.replication.raft.messages import AnyMessage, Beat, BeatReply, described
from dfslib.namenode.replication.raft.timing import BEAT_S, SILENCE_MAX_S, SILENCE_S
from tests.unit.namenode.group.raft.members import Disk, group_of, member

SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))


class Scenario:
    def __init__(self) -> None:
        self.now_s = 100.0
        self.disks: dict[str, Disk] = {}
        self.backups: dict[str, Disk] = {}
        self.cores: dict[str, Core] = {}
        self.messages: list[AnyMessage] = []
        self.held: dict[str, Write | None] = {}
        self.cuts: set[str] = set()
        self.said: list[str] = []
        self.lives = itertools.count(1)

    def run(self, command: str) -> str:
        """What happened."""
        self.said = []
        name, *arguments = command.split()
        do: Callable[..., None] = getattr(self, name)
        do(*arguments)
        return "\n".join(self.said)

    def group(self, *names: str) -> None:
        found = names or (str(len(self.disks) + 1),)
        for name in found:
            self.disks[name] = Disk(group_of(names))

    def log(self, name: str, *terms: str) -> None:
        disk = self.disks[name]
        for index, term in enumerate(map(int, terms), disk.log.last + 1):
            disk.log.append([Entry(index, term, index - 1, b"%d" % term)])
            disk.state = type(disk.state)(term)

    def start(self, *names: str) -> None:
        for name in names or self.disks:
            patience = SILENCE_S + 0.05 * int(name)
            self.cores[name] = self.disks[name].core(name, lambda: patience, next(self.lives), self.now_s)  # noqa: B023

    def campaign(self, name: str) -> None:
        if not self.cores:
            self.start()
        self.now_s += SILENCE_MAX_S
        core = self.cores[name]
        core.tick(self.now_s)  # what it had not heard is not there to be heard
        self.now_s += BEAT_S + 0.01
        core.tick(self.now_s)
        self._turn(name)

    def crash(self, name: str) -> None:
        del self.cores[name]
        self.held.pop(name, None)

    def damage(self, name: str, last: str) -> None:
        self.disks[name].damage(int(last))

    def back_up(self, name: str) -> None:
        self.backups[name] = copy.deepcopy(self.disks[name])

    def put_back(self, name: str) -> None:
        self.crash(name)
        self.disks[name] = self.backups.pop(name)
        self.start(name)

    def put(self, name: str, text: str) -> None:
        core = self.cores[name]
        core.propose(core.log.number_at(core.log.last) + 1, text.encode())
        self._turn(name)

    def add(self, name: str, added: str) -> None:
        core = self.cores[name]
        assert core.leading is not None and core.leading.may_change_members
        core.leading.change_members(with_peer(core.log.members, member(added).peer))
        self._turn(name)

    def remove(self, name: str, removed: str) -> None:
        core = self.cores[name]
        assert core.leading is not None and core.leading.may_change_members
        core.leading.change_members(without(core.log.members, int(removed)))
        self._turn(name)

    def hand(self, name: str, to: str) -> None:
        leading = self.cores[name].leading
        assert leading is not None
        leading.hand_over_to(to, self.now_s)
        self._turn(name)

    def forget(self, name: str, index: str) -> None:
        self.cores[name].log.forget(int(index))

    def snapshot(self, name: str) -> None:
        core = self.cores[name]
        assert core.snapshot_wanted
        source = self.cores[core.leader]
        core.restored(source.log.base_at(source.settled), self.now_s)
        self._turn(name)

    def hold(self, name: str) -> None:
        self.held.setdefault(name, None)

    def sync(self, name: str) -> None:
        if (write := self.held.pop(name)) is not None:
            self._written(name, write)
        self._turn(name)

    def cut(self, name: str) -> None:
        self.cuts.add(name)

    def mend(self) -> None:
        self.cuts.clear()

    # ------------------------------------------------------------------------------------------------ messages

    def _turn(self, name: str) -> None:
        core = self.cores[name]
        while True:
            ready = core.ready()
            self.messages += ready.messages
            if ready.write is None:
                return
            if name in self.held:
                self.held[name] = ready.write
                return
            self._written(name, ready.write)

    def _written(self, name: str, write: Write) -> None:
        self.disks[name].take(write)
        self.cores[name].advance(self.now_s)

    def _hear(self, message: AnyMessage) -> None:
        way = f"{message.sender}>{message.receiver}"
        lost = message.receiver not in self.cores or self.cuts.intersection((message.sender, message.receiver))
        if not isinstance(message, Beat | BeatReply):
            self.said.append(f"{way} {described(message)}{' (lost)' if lost else ''}")
        if not lost:
            self.cores[message.receiver].step(message, self.now_s)
            self._turn(message.receiver)

    def deliver(self, way: str = "") -> None:
        if way:
            now = [message for message in self.messages if f"{message.sender}>{message.receiver}" == way]
            self.messages = [message for message in self.messages if message not in now]
            for message in now:
                self._hear(message)
            return
        while self.messages:
            assert len(self.said) < 1000, f"members never fall silent: {self.said[-4:]}"
            self._hear(self.messages.pop(0))

    def lose(self, way: str) -> None:
        self.messages = [message for message in self.messages if f"{message.sender}>{message.receiver}" != way]

    def double(self) -> None:
        self.messages += self.messages

    def reverse(self) -> None:
        self.messages.reverse()

    def _pass(self, duration_s: str) -> None:
        end_s = self.now_s + float(duration_s)
        while self.now_s < end_s:
            self.now_s += BEAT_S / 2
            for name, core in self.cores.items():
                core.tick(self.now_s)
                self._turn(name)

    def live(self, duration_s: str) -> None:
        """Time passes, and all is delivered."""
        end_s = self.now_s + float(duration_s)
        while self.now_s < end_s:
            self._pass("0.03")
            self.deliver()

    def show(self) -> None:
        for name in self.disks:
            core = self.cores.get(name)
            if core is None:
                self.said.append(f"{name} is not there")
                continue
            log = core.log
            terms = " ".join(str(log.term_at(index)) for index in range(log.base.index, log.last + 1))
            said = f"{name} {core.stage.value} term={core.term} log={log.base.index}: {terms} committed={log.committed}"
            members = " ".join(f"{one.name}{'' if one.votes else '?'}" for one in log.members)
            if members != " ".join(self.disks):
                said += f" members={members or None}"
            if core.may_answer(self.now_s):
                said += " may answer"
            if core.snapshot_wanted:
                said += " wants a snapshot"
            self.said.append(said + " damaged" * core.state.is_damaged + " removed" * core.is_removed)


setattr(Scenario, "pass", Scenario._pass)


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario(path: Path) -> None:
    scenario = Scenario()
    happened = []
    for block in path.read_text().strip().split("\n\n"):
        lines = block.split("\n")
        kept = [line for line in lines if line.startswith("#")]
        commands = [line for line in lines if line.startswith("> ")]
        said = [scenario.run(command.removeprefix("> ")) for command in commands]
        happened.append("\n".join([*kept, *commands, *filter(None, said)]))
    text = "\n\n".join(happened) + "\n"
    if os.environ.get("REWRITE"):
        path.write_text(text)
    assert text == path.read_text()
