"""Groups under random schedules: messages are lost, late, doubled and overtaken, members crash and lose what was not
synced, clocks differ, the group changes. After each step the five properties of Raft have to hold (figure 3 of the
paper), and who may answer by its lease has to know of all that was ever acknowledged.

    python dfslib/runtime/checkout.py tests.unit.namenode.group.raft.schedules --count 10000
"""

from __future__ import annotations

import argparse
import heapq
import itertools
from collections.abc import Callable
from random import Random
from typing import Final

from dfslib.namenode.replication.raft.core import Core, Write
from dfslib.namenode.replication.raft.entries import Entry
from dfslib.namenode.replication.raft.members import Member, voters
from dfslib.namenode.replication.raft.messages import AnyMessage
from dfslib.namenode.replication.raft.timing import BEAT_S, SILENCE_MAX_S, SILENCE_S
from tests.unit.namenode.group.raft.members import Disk, group_of, member

FAULTS_S: Final = 3.0
HEALING_S: Final = 10.0
DRIFT: Final = 0.04
"""Two clocks differ by less than a tenth."""


class Broken(AssertionError):
    """One of the properties does not hold."""


class Process:
    """A member while it runs."""

    def __init__(self, core: Core, clock: Callable[[float], float]) -> None:
        self.core = core
        self.clock = clock
        self.checked = core.log.committed
        self.tail: tuple[int, int] | None = None
        """Of a log that must only grow."""
        self.stalled_until_s = 0.0
        self.is_fetching = False
        self.unsynced: Write | None = None


class Schedule:
    def __init__(self, seed: int) -> None:
        self.chance = Random(seed)
        self.now_s = 0.0
        self.is_healing = False
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._lives = itertools.count(1)
        names = [str(number + 1) for number in range(self.chance.choice((1, 2, 3, 3, 3, 4, 5)))]
        self.disks = {name: Disk(group_of(names)) for name in names}
        self._rates = {str(number): 1 + self.chance.uniform(-DRIFT, DRIFT) for number in range(1, 10)}
        self.processes: dict[str, Process] = {}
        self.loss = self.chance.choice((0.0, 0.02, 0.2))
        self.slow = self.chance.choice((0.0, 0.02, 0.1))
        self.cut: set[tuple[str, str]] = set()
        self.damages = self.chance.random() < 0.5
        """Logs; then the group stays as it is. Both at once can be too much for any group."""
        self.leaders: dict[int, str] = {}
        self.committed: dict[int, Entry] = {}
        self.known_in: dict[int, int] = {}
        """In which term somebody first knew that this entry is there for ever."""
        self.acknowledged = 0
        self.proposed = itertools.count(1)

    # ------------------------------------------------------------------------------------------------- running

    def run(self) -> None:
        for name in self.disks:
            self._start(name)
        self._at(0.0, self._work)
        self._at(0.5, self._harm)
        self._until(FAULTS_S)
        self.is_healing = True
        self.cut.clear()
        self.loss = self.slow = 0.0
        for name in self.disks:
            self._start(name)
        while True:
            self._until(self.now_s + 0.25)
            try:
                self._whole()
                return
            except Broken:
                if self.now_s > FAULTS_S + HEALING_S:
                    raise

    def _at(self, delay_s: float, call: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now_s + delay_s, next(self._order), call))

    def _until(self, end_s: float) -> None:
        while self._events[0][0] < end_s:
            self.now_s, _, call = heapq.heappop(self._events)
            call()
        self.now_s = end_s

    def _start(self, name: str) -> None:
        if name in self.processes:
            return
        rate, offset = self._rates[name], self.chance.uniform(0, 1000)

        def clock(now_s: float) -> float:
            return offset + now_s * rate

        def patience() -> float:
            return self.chance.uniform(SILENCE_S, SILENCE_MAX_S)

        core = self.disks[name].core(name, patience, next(self._lives), clock(self.now_s))
        process = self.processes[name] = Process(core, clock)
        self._at(0.0, lambda: self._tick(name, process))

    def _runs(self, name: str, process: Process, call: Callable[[], None]) -> bool:
        """Whether it does now; where it is stalled, it does that later."""
        if self.processes.get(name) is not process:
            return False
        if process.stalled_until_s > self.now_s:
            self._at(process.stalled_until_s - self.now_s, call)
            return False
        return True

    def _tick(self, name: str, process: Process) -> None:
        if self._runs(name, process, lambda: self._tick(name, process)):
            process.core.tick(process.clock(self.now_s))
            self._turn(name, process)
            self._at(BEAT_S / 2, lambda: self._tick(name, process))

    def _turn(self, name: str, process: Process) -> None:
        ready = process.core.ready()
        for message in ready.messages:
            self._send(message)
        if ready.write is not None:
            self._write(name, process, ready.write)
        self._check(name, process)
        if process.core.snapshot_wanted and not process.is_fetching:
            process.is_fetching = True
            self._at(self.chance.uniform(0.01, 0.1), lambda: self._fetch(name, process, process.core.leader))

    def _write(self, name: str, process: Process, write: Write) -> None:
        def done() -> None:
            if self.processes.get(name) is process:
                self.disks[name].take(write)
                process.unsynced = None
                written()

        def written() -> None:
            if self._runs(name, process, written):
                process.core.advance(process.clock(self.now_s))
                self._turn(name, process)

        process.unsynced = write
        self._at(self.chance.uniform(0.001, 0.3 if self.chance.random() < self.slow else 0.01), done)

    def _send(self, message: AnyMessage) -> None:
        if (message.sender, message.receiver) in self.cut or self.chance.random() < self.loss:
            return
        for _ in range(1 + (self.chance.random() < self.loss)):
            late = self.chance.random() < self.slow
            self._at(self.chance.uniform(0.0001, 0.5 if late else 0.005), lambda: self._receive(message))

    def _receive(self, message: AnyMessage) -> None:
        process = self.processes.get(message.receiver)
        if process is not None and self._runs(message.receiver, process, lambda: self._receive(message)):
            process.core.step(message, process.clock(self.now_s))
            self._turn(message.receiver, process)

    def _fetch(self, name: str, process: Process, leader: str) -> None:
        """The store of who leads, as it is after some commit."""
        process.is_fetching = False
        source = self.processes.get(leader)
        if self.processes.get(name) is process and source is not None and leader != name:
            log = source.core.log
            index = self.chance.randint(log.base.index, source.core.settled)
            process.core.restored(log.base_at(index), process.clock(self.now_s))
            process.checked = max(process.checked, process.core.log.committed)
            self._turn(name, process)

    # ------------------------------------------------------------------------------------------ what is done

    def _leader(self) -> Process | None:
        leading = [one for one in self.processes.values() if one.core.leading and one.core.leading.takes_entries]
        return self.chance.choice(leading) if leading else None

    def _work(self) -> None:
        leader = self._leader()
        if leader is not None:
            for _ in range(self.chance.choice((1, 1, 1, 5))):
                number = next(self.proposed)
                leader.core.propose(number, b"%d" % number)
            self._turn(leader.core.own, leader)
        self._at(self.chance.uniform(0.001, 0.04), self._work)

    def _harm(self) -> None:
        if self.is_healing:
            return
        names = list(self.disks)
        one, other = self.chance.choice(names), self.chance.choice(names)
        if (leader := self._leader()) is not None and self.chance.random() < 0.5:
            one = leader.core.own
        process = self.processes.get(one)
        match self.chance.randrange(12):
            case 0 | 1 if process is not None:
                self._crash(one)
            case 2:
                for name in list(self.processes):
                    self._crash(name)
            case 3:
                self.cut = {(one, name) for name in names} | {(name, one) for name in names}
            case 4:
                self.cut = {(one, name) for name in names}
            case 5:
                self.cut = {(one, other)}
            case 6:
                half = set(self.chance.sample(names, len(names) // 2))
                self.cut = {(a, b) for a in names for b in names if (a in half) != (b in half)}
            case 7:
                self.cut.clear()
            case 8 if process is not None:
                process.stalled_until_s = self.now_s + self.chance.choice((0.1, 0.3, 1.0))
            case 9 if process is not None and process.core.settled > process.core.log.base.index:
                process.core.log.forget(self.chance.randint(process.core.log.base.index, process.core.settled))
            case 10:
                self._hand_over()
            case 11:
                self._change_members()
        self._at(self.chance.uniform(0.02, 0.4), self._harm)

    def _crash(self, name: str) -> None:
        process, disk = self.processes.pop(name), self.disks[name]
        if process.unsynced is not None and self.chance.random() < 0.5:
            disk.take(process.unsynced)  # it was on disk already, and nobody knows
        others = [one for other, one in self.disks.items() if other != name]
        has_enough = len(voters(disk.log.members)) > 2 and not any(other.state.is_damaged for other in others)
        if self.damages and self.chance.random() < 0.5 and has_enough:
            disk.damage(self.chance.randint(disk.log.base.index, disk.log.last))
        self._at(self.chance.uniform(0.01, 1.0), lambda: self._start(name))

    def _hand_over(self) -> None:
        leader = self._leader()
        if leader is not None and leader.core.leading is not None and leader.core.leading.others:
            name = self.chance.choice(list(leader.core.leading.others))
            leader.core.leading.hand_over_to(name, leader.clock(self.now_s))
            self._turn(leader.core.own, leader)

    def _change_members(self) -> None:
        leader = self._leader()
        if self.damages or leader is None or leader.core.leading is None:
            return
        if not leader.core.leading.may_change_members:
            return
        members = leader.core.log.members
        strangers = [name for name in self._rates if name not in self.disks]
        if strangers and self.chance.random() < 0.5:
            name = strangers[0]
            self.disks[name] = Disk(())
            self._start(name)
            changed: tuple[Member, ...] = (*members, member(name, votes=False))
        else:
            gone = self.chance.choice(members)
            changed = tuple(one for one in members if one is not gone)
        if any(one.votes for one in changed) and leader.core.leading.is_ready_for(changed):
            leader.core.leading.change_members(changed)
            self._turn(leader.core.own, leader)

    # ---------------------------------------------------------------------------------------------- checked

    def _check(self, name: str, process: Process) -> None:
        core, log = process.core, process.core.log
        while process.checked < min(log.committed, log.last):
            process.checked += 1
            found = log.after(process.checked - 1, 0)[0]
            known = self.committed.setdefault(found.index, found)
            self.known_in.setdefault(found.index, core.term)
            self._require(known == found, f"{name} has {found} for ever, and another one {known}")
        if core.leading is not None:
            leader = self.leaders.setdefault(core.term, name)
            self._require(leader == name, f"{leader} and {name} lead in term {core.term}")
            if process.tail is None:
                self._complete(name, process)
            else:
                index, term = process.tail
                self._require(log.term_at(index) == term, f"{name} leads, and has replaced entry {index}")
            process.tail = log.last, log.last_term
            if log.committed > self.acknowledged and core.leading.has_begun:
                self.acknowledged = log.committed
        else:
            process.tail = None
        for other in self.processes.values():
            if other.core.leading is not None and other.core.may_answer(other.clock(self.now_s)):
                knows = other.core.log.committed
                self._require(knows >= self.acknowledged, f"{other.core.own} answers, and has no {self.acknowledged}")

    def _complete(self, name: str, process: Process) -> None:
        """It has just been elected: all is there that was there for ever in earlier terms."""
        log = process.core.log
        for index in range(log.base.index, max(self.committed, default=0) + 1):
            if self.known_in.get(index, process.core.term) < process.core.term:
                has = log.term_at(index) == self.committed[index].term
                self._require(has, f"{name} leads without entry {index}, which was there for ever")

    def _whole(self) -> None:
        """What has to be true in the end, when nothing was wrong for a while."""
        leader = self._leader()
        if leader is None:
            raise Broken("nobody leads")
        log = leader.core.log
        self._require(leader.core.may_answer(leader.clock(self.now_s)), "who leads may not answer")
        self._require(log.last - log.committed < 30, "nothing is committed")
        for each in log.members:
            core = self.processes[each.name].core
            self._require(each.votes, f"{core.own} still learns")
            self._require(not core.state.is_damaged, f"{core.own} still has a damaged log")
            self._require(log.committed - core.log.committed < 60, f"{core.own} is behind")
        for one in self.processes.values():
            for index in range(max(log.base.index, one.core.log.base.index) + 1, log.last + 1):
                if log.term_at(index) == one.core.log.term_at(index):
                    same = log.after(index - 1, 0) == one.core.log.after(index - 1, 0)
                    self._require(same, f"entry {index} is two")

    def _require(self, holds: bool, otherwise: str) -> None:
        if not holds:
            raise Broken(f"{self.now_s:.4f} s: {otherwise}")


def run(seed: int) -> None:
    try:
        Schedule(seed).run()
    except AssertionError as error:
        error.add_note(f"seed {seed}")
        raise


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    asked = parser.parse_args()
    for seed in range(asked.first, asked.first + asked.count):
        run(seed)
        if seed % 500 == 499:
            print(f"{seed + 1 - asked.first} schedules", flush=True)


if __name__ == "__main__":
    main()
