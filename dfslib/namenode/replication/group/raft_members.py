"""Lists, adds and removes the members of a Raft group, and transfers its leadership."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from typing import Final

from dfslib.config import PEERS_MAX
from dfslib.errors import DfsError, InvalidArgument, NotFound, Unavailable
from dfslib.namenode.replication.group.directory import Directory
from dfslib.namenode.replication.group.forming import Forming
from dfslib.namenode.replication.group.handover import Handover
from dfslib.namenode.replication.log.port import Commit, Deposed
from dfslib.namenode.replication.raft.driver import RaftLog
from dfslib.namenode.replication.raft.log import WITHOUT_LOG
from dfslib.namenode.replication.raft.members import MemberStatus, Peer
from dfslib.runtime.logs import event
from dfslib.server_urls import with_scheme
from dfslib.wire.group import GroupBody, NamenodeBody, WarningBody
from dfslib.wire.namenodes import PeerBody

log = logging.getLogger("dfs.group")

_AWAY_S: Final = 5.0
"""A member silent for this long gets a warning. Elections take less."""
_FAR_BEHIND: Final = 1000
"""A member this many changes behind, about a second's worth, gets a warning."""
_RETRY_S: Final = 0.5
STRANDED: Final = f"the log is damaged, and no namenode that has the missing entries is reachable. {WITHOUT_LOG}"


class RaftMembers:
    def __init__(
        self, shared: RaftLog, forming: Forming, directory: Directory, handover: Handover, scheme: str
    ) -> None:
        """Manage the members of the log `shared`. `scheme` (http or https) is used in all members' URLs."""
        self._scheme = scheme
        self._log = shared
        self._forming = forming
        self._directory = directory
        self._handover = handover
        self._is_alone = asyncio.Event()

    def status(self) -> GroupBody:
        found = self._log.status()
        namenodes = [NamenodeBody(one.id, one.url, one.role, one.term, one.index, one.lag) for one in found]
        return GroupBody(namenodes, _warnings(found))

    @property
    def quorum(self) -> int:
        return len(self._log.voters) // 2 + 1

    async def add(self, peer: PeerBody) -> None:
        await self._add(await self._check_new(PeerBody(peer.id, with_scheme(peer.url, self._scheme))))

    async def _add(self, peer: Peer) -> None:
        await self._log.add(peer)
        log.info(event("namenode added", id=peer.id, url=peer.url))

    async def _check_new(self, peer: PeerBody) -> Peer:
        """Check that a namenode can be added, and return it with its folder. Raises InvalidArgument or Unavailable."""
        if len(self._log.peers) >= PEERS_MAX and peer.id not in {one.id for one in self._log.peers}:
            raise InvalidArgument(f"cannot add a namenode: a group can have at most {PEERS_MAX}")
        try:
            found = await self._forming.presence_of(peer)
        except NotFound as error:
            raise InvalidArgument(f"the server at {peer.url} was not started with --id and --peers") from error
        except Unavailable as error:
            raise Unavailable(
                f"namenode {peer.id} at {peer.url} must be running to be added: {error.message}"
            ) from error
        if found.id != peer.id:
            raise InvalidArgument(f"the server at {peer.url} is namenode {found.id}, not {peer.id}")
        if found.state != "empty" and found.folder not in {one.folder for one in self._log.peers}:
            raise InvalidArgument(f"namenode {peer.id} has metadata already: empty its folder, and start it again")
        return Peer(peer.id, peer.url, found.folder)

    async def remove(self, id: int) -> None:
        if self._has_role(id, "leader"):  # wait first, because no request is served during the handover
            await self._log.until_ready_without(id)
        async with self._leaving_if(id, "leader"):
            if id not in {one.id for one in self._log.peers}:
                raise NotFound(f"the group has no namenode {id}")
            await self._log.remove(id)
        log.info(event("namenode removed", id=id))

    async def transfer(self, id: int) -> None:
        await self._log.until_voting(id)
        async with self._leaving_if(id, "follower"):
            await self._log.transfer(id)

    async def give_way(self, successor: NamenodeBody) -> None:
        assert successor.id is not None
        await self._log.transfer(successor.id)

    def _leaving_if(self, id: int, role: str) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context manager that drains requests for a handover, but only if member `id` has `role`."""
        return self._handover.leaving() if self._has_role(id, role) else contextlib.nullcontext()

    def _has_role(self, id: int, role: str) -> bool:
        return any((one.id, one.role) == (id, role) for one in self._log.status())

    async def explain_no_leader(self) -> str:
        if self._log.is_stranded:
            return STRANDED
        away = await self._away()
        if not away:
            return "all namenodes are reachable, and an election is in progress"
        return (
            f"{'; '.join(f'namenode {one.id} at {one.url} does not answer' for one in away)}. If they are permanently"
            "lost, `dfs namenode open --force` continues with this namenode alone, and the others cannot rejoin"
        )

    async def _away(self) -> list[Peer]:
        """Return the members that do not answer, or answer with a different directory."""

        async def is_away(peer: Peer) -> bool:
            try:
                found = await self._forming.presence_of(PeerBody(peer.id, peer.url))
            except DfsError:
                return True
            return (found.folder, found.state) != (peer.folder, "member")

        others = self._others()
        found = await asyncio.gather(*map(is_away, others))
        return [peer for peer, away in zip(others, found, strict=True) if away]

    def _others(self) -> list[Peer]:
        return [one for one in self._log.peers if one.folder not in ("", self._directory.id)]

    def commits_after(self, number: int) -> list[Commit]:
        return [] if self._log.lacks_store else self._log.commits_after(number)

    async def go_on_alone(self) -> None:
        if self._log.is_stranded:
            raise InvalidArgument(STRANDED)
        if self._log.lacks_store:
            raise InvalidArgument(
                "this namenode lacks part of the metadata, so it cannot continue alone: choose another namenode"
            )
        lost, electors = await self._away(), self._log.voters
        there = [name for name in electors if name not in {one.folder for one in lost}]
        if len(there) >= self.quorum:
            raise InvalidArgument(
                f"{len(there)} of {len(electors)} namenodes are reachable, which is enough to elect a leader: to "
                "continue with this namenode alone, stop the others first"
            )
        self._directory.lose([PeerBody(one.id, one.url, one.folder) for one in self._others()])
        self._is_alone.set()
        raise Unavailable("this namenode is restarting to continue alone: try again in a moment")

    async def until_alone(self) -> None:
        """Raise Deposed, to restart the process, once an operator has forced this member to continue alone."""
        await self._is_alone.wait()
        raise Deposed("this namenode is restarting to continue alone")

    async def add_expected(self) -> None:
        """While this namenode leads, add each configured member that has not joined yet as soon as it is running."""
        while True:
            for peer in [one for one in self._log.peers if not one.folder and self._log.may_answer]:
                try:
                    found = await self._check_new(PeerBody(peer.id, peer.url))
                    if peer in self._log.peers:  # an operator may have removed it meanwhile
                        await self._add(found)
                except DfsError as error:
                    log.debug(event("namenode cannot be added yet", id=peer.id, reason=error))
            await asyncio.sleep(_RETRY_S)


def _warnings(members: Sequence[MemberStatus]) -> list[WarningBody]:
    found = []
    voters = [one for one in members if one.role != "learner"]
    for one in members:
        name = f"namenode {one.id} at {one.url}"
        if one.silent_s is not None and one.silent_s > _AWAY_S:
            needed = f"the group needs {len(voters) // 2 + 1} of {len(voters)}"
            about = f"{name} does not answer: {needed}. Start it again, or if it is permanently lost"
            found.append(WarningBody(about, f"dfs namenode remove {one.id}"))
        elif one.lag is not None and one.lag > _FAR_BEHIND:
            about = f"{name} is {one.lag} changes behind: it was just added, or its disk or network is slow"
            found.append(WarningBody(about, "dfs namenode ls"))
    if len(voters) == 2:
        about = "a group of two namenodes stops if either fails: add a third"
        found.append(WarningBody(about, "dfs namenode add ID@HOST:PORT"))
    return found
