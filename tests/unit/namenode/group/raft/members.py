"""Members of a group without disks, network and time: cores, and what would outlive them."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from dfslib.namenode.replication.raft.core import Core, HardState, Write
from dfslib.namenode.replication.raft.entries import Base, Entries
from dfslib.namenode.replication.raft.members import Member, Members, Peer


def member(name: str, *, votes: bool = True) -> Member:
    return Member(Peer(int(name), f"http://{name}/", name), votes)


def group_of(names: Iterable[str]) -> Members:
    return tuple(member(name) for name in names)


class Disk:
    """What was synced."""

    def __init__(self, members: Members) -> None:
        """Without members: of one that waits to be added."""
        self.state = HardState(1 if members else 0)
        self.log = Entries(Base(1, 1, 0, members) if members else Base())

    def take(self, write: Write) -> None:
        self.state = write.state
        if write.is_new:
            self.log = Entries(write.before)
        if self.log.last > write.before.index:
            self.log.cut(write.before.index + 1)
        self.log.append(write.entries)

    def damage(self, last: int) -> None:
        """Lose what is behind this entry."""
        if last < self.log.last:
            self.log.cut(last + 1)
            self.state = HardState(self.state.term, self.state.vote, is_damaged=True)

    def core(self, name: str, patience: Callable[[], float], life: int, now_s: float) -> Core:
        """Of a process that starts on it."""
        log = Entries(self.log.base, self.log.after(self.log.base.index, 1 << 62))
        return Core(name, self.state, log, patience, life, now_s)
