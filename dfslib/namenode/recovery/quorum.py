"""Whether a store that has metadata may be served: whether its datanodes agree that it is the newest. Pure.

A folder does not tell that it is an old copy of itself, or that another copy went on elsewhere. The datanodes do: each
was brought what was committed. So half of those that the store knows are heard before anything is served or
acknowledged. Those that are drained do not count, and those that are dead: that is written in the store while it is
served, so that a silence since the start is none. (Of a store of a release that did not write it down, admission.py
tells who was there.)

One that was brought commits of which the store's last one is the past shows that the store is old, whatever others say:
nothing is lost by giving it up. Where the store and a datanode have parted, each has something that the other has not;
then the greater part of all datanodes decides, and where there is none, a person.

A datanode that may be a stranger's is doubted: the store is never given up for its word. But it may be the only one
that has the last commits, so where it tells of later ones, a person decides, too.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from dfslib.model import NodeId
from dfslib.namenode.metadata.history import Kinship
from dfslib.namenode.recovery.opening import Joiner

HOW_TO_OPEN = "`dfs namenode open --force` serves what is here as it is"


class Known(NamedTuple):
    """A datanode that the store knows and counts."""

    node: NodeId
    url: str


class Heard(NamedTuple):
    """Where the newest commit that a datanode was brought stands towards the store, and what to say of it."""

    place: Kinship
    detail: str
    is_doubted: bool = False


class Serve(NamedTuple):
    pass


class Outdated(NamedTuple):
    """The metadata is to be restored from the datanodes."""

    detail: str


class Undecided(NamedTuple):
    """`detail`: whom it waits for, and what an operator can do."""

    detail: str


Verdict = Serve | Outdated | Undecided


class Quorum:
    def __init__(self, known: Iterable[Known]) -> None:
        self._known = {one.node: one for one in known}
        self._heard: dict[NodeId, Heard] = {}
        self._doubt = ""
        """What a doubted one has told of later commits."""

    def hear(self, joiner: Joiner, heard: Heard) -> None:
        """What was found out of a datanode of the cluster, which may be one that the store does not know."""
        if heard.is_doubted and heard.place is Kinship.LATER:
            self._doubt = self._doubt or heard.detail
        elif joiner.node in self._known or not heard.is_doubted:  # strangers have any number of ids
            self._heard[joiner.node] = heard

    @property
    def has_heard_all(self) -> bool:
        return self._known.keys() <= self._heard.keys()

    def decide(self) -> Verdict:
        for heard in self._heard.values():
            if heard.place is Kinship.LATER:
                return Outdated(heard.detail)
        if self._doubt:
            return Undecided(f"{self._doubt}; {HOW_TO_OPEN}")
        counted = {node: heard for node, heard in self._heard.items() if node in self._known}
        agreeing = [node for node, heard in counted.items() if heard.place is Kinship.PAST]
        parted = [heard for heard in counted.values() if heard.place is Kinship.APART]
        if 2 * len(agreeing) >= len(self._known):
            return Serve()
        if 2 * sum(not heard.is_doubted for heard in parted) > len(self._known):
            return Outdated(f"most of its datanodes have other metadata: {parted[0].detail}")
        return Undecided(self._waiting_for(len(agreeing), parted))

    def _waiting_for(self, agreeing: int, parted: list[Heard]) -> str:
        needed = (len(self._known) + 1) // 2
        away = [f"{one.node[:8]} at {one.url}" for one in self._known.values() if one.node not in self._heard]
        text = (
            f"this metadata may be an old copy, and is served when {needed} of its {len(self._known)} datanodes have "
            f"shown that it is not ({agreeing} so far)"
        )
        if parted:
            text += f"; {'; '.join(heard.detail for heard in parted)}"
        if away:
            text += f"; start {', '.join(away)}"
        return f"{text}; {HOW_TO_OPEN}"
