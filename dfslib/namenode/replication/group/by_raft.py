"""A group whose members, listed in `DFS_PEERS`, replicate the log with Raft."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from dfslib.config import ConfigError
from dfslib.errors import InputOutput, InvalidArgument
from dfslib.namenode.access.credentials import Credentials
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.access.root_key import open_root
from dfslib.namenode.replication.group.alone import go_on_alone
from dfslib.namenode.replication.group.directory import Directory
from dfslib.namenode.replication.group.eviction import Eviction, require_not_evicted
from dfslib.namenode.replication.group.forming import Forming
from dfslib.namenode.replication.group.handover import Handover
from dfslib.namenode.replication.group.leaving import require_no_database
from dfslib.namenode.replication.group.raft_members import STRANDED, RaftMembers
from dfslib.namenode.replication.group.replica import StoreReplica
from dfslib.namenode.replication.raft.driver import RaftLog
from dfslib.namenode.replication.raft.log import begin
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.replication.raft.sockets import Identity
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.security.keys import ROOT_FILE
from dfslib.server_urls import is_local_url, with_scheme
from dfslib.transfer.http_errors import Handler
from dfslib.wire.namenodes import InvitationBody, PeerBody

log = logging.getLogger("dfs.group")

_STRANDED_S: Final = 30.0
"""A damaged log may have lost the list of members. They get this long to start and connect."""


class ByRaft:
    """A namenode group whose members replicate the log with Raft. Implements `Group`."""

    has_log = True
    log: RaftLog
    members: RaftMembers
    """`join` sets both."""
    _directory: Directory
    _forming: Forming
    _eviction: Eviction

    def __init__(self, settings: Mapping[str, Any], credentials: Credentials, ports: Ports) -> None:
        """Validate the group's settings. Raises ConfigError if they are inconsistent or unsafe."""
        peers, number = settings["DFS_PEERS"], settings["DFS_NODE_ID"]
        if number not in {peer.id for peer in peers}:
            raise ConfigError(
                f"DFS_NODE_ID (--id) must be one of the ids in DFS_PEERS (--peers), but is {number or 'not set'}"
            )
        self._ports = ports
        self._secret = credentials.secret
        self._policy = policy = Policy.of(settings)
        is_local = (not policy.is_public or policy.needs_approval is False) and all(
            is_local_url(peer.url) for peer in peers
        )
        self._trusts_all: bool = is_local or settings["DFS_INSECURE"]
        if self._secret is None and not self._trusts_all and policy.join_port is None:
            raise ConfigError(
                "a group (DFS_PEERS) that is not confined to loopback needs a secret: give all servers the same "
                "DFS_SECRET_FILE, or let anyone join with DFS_INSECURE=true"
            )
        self._is_alone: bool = settings["DFS_NEW_CLUSTER"]
        self._tls = credentials.tls
        self._scheme = "https" if settings["DFS_TLS_CERT"] else "http"
        self._peers = [PeerBody(peer.id, with_scheme(peer.url, self._scheme)) for peer in peers]
        self._own = next(peer for peer in self._peers if peer.id == number)
        self._handlers: dict[str, Handler] = {}

    async def open(self, folder: Path) -> None:
        require_no_database(folder)
        directory = Directory.open(folder, self._ports.chance, self._ports.disk)
        require_not_evicted(directory)
        self._directory = directory = await go_on_alone(directory, self._own, self._ports)
        self._forming = Forming(
            self._own.id,
            self._peers,
            directory,
            self._tls,
            None if self._secret is None else self._secret.of_namenodes,
            self._ports.chance,
            self._become_member,
            is_alone=self._is_alone,
            is_trusted=lambda request: self._trusts_all or self._policy.is_on_join_port(request),
        )
        self._handlers.update(self._forming.handlers())

    @property
    def handlers(self) -> Mapping[str, Handler]:
        return self._handlers

    @property
    def awaited(self) -> str:
        return self._forming.awaited

    async def join(self, replica: StoreReplica, handover: Handover) -> RaftLog:
        await self._forming.run()
        await replica.open()
        own = Peer(self._own.id, self._own.url, self._directory.id)
        keys = open_root(self._directory.path, self._secret, self._ports.chance, self._ports.disk).of_namenodes
        self._eviction = Eviction(self._directory, Identity(own, keys, self._ports.chance), self._tls)
        self.log = RaftLog(self._directory.log, own, replica, keys, self._ports, self._tls.for_aiohttp)
        if known := [one.id for one in self.log.peers if one.folder == own.folder and one.id != own.id]:
            raise InvalidArgument(
                f"this folder belongs to namenode {known[0]}, not {own.id}: start each namenode with its own folder "
                "(--id and "
                "--data-dir, or DFS_NODE_ID and DFS_DB_PATH)",
                str(self._directory.path),
            )
        self.members = RaftMembers(self.log, self._forming, self._directory, handover, self._scheme)
        self._handlers.update(self._eviction.handlers())
        self._handlers.update({route.path: route.handler for route in self.log.routes()})
        return self.log

    async def run(self) -> None:
        """Run the membership tasks: add and invite members that have not joined yet, and evict former ones."""
        root = "" if self._secret is not None else (self._directory.path / ROOT_FILE).read_text().strip()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.members.add_expected())
                tasks.create_task(self._forming.invite(self._members_known, root))
                tasks.create_task(self.members.until_alone())
                tasks.create_task(self._eviction.notify_all())
                tasks.create_task(self._eviction.until_given_up())
                tasks.create_task(self._report_if_stranded())
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None

    async def _report_if_stranded(self) -> None:
        """Log an error periodically while a damaged log has no member to repair it from.

        Raises InputOutput if `--peers` names no other member either.
        """
        while self.log.is_stranded:
            await asyncio.sleep(_STRANDED_S)
            if self.log.is_stranded:
                if len(self._peers) == 1:
                    raise InputOutput(STRANDED, str(self._directory.path))
                log.error(event("waiting for the other namenodes", reason=STRANDED))

    def _members_known(self) -> list[PeerBody]:
        return [PeerBody(one.id, one.url, one.folder) for one in self.log.peers if one.folder]

    def _become_member(self, invitation: InvitationBody) -> None:
        """Store an invitation durably, and create the log. Raises OSError."""
        if self._secret is None and invitation.root:
            self._ports.disk.replace_file(
                self._directory.path / ROOT_FILE, invitation.root.encode() + b"\n", private=True
            )
        self._directory.give_up(invitation.given_up)
        if invitation.founders:
            self._directory.found(invitation.founders)
        founders = [Peer(one.id, one.url, one.folder) for one in invitation.founders]
        begin(self._directory.log, self._directory.id, founders, self._ports.disk)
