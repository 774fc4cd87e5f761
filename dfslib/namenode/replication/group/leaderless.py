"""Serves the requests that work while a group has no leader: the status, logins, and `dfs namenode open --force`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import DfsError, InvalidArgument
from dfslib.namenode.access.admission import Authenticator, route_at, sender_of
from dfslib.namenode.access.app import LEADERLESS, answer_login
from dfslib.namenode.cluster.health.facts import Facts
from dfslib.namenode.cluster.health.rules import assess
from dfslib.namenode.replication.group.members import Members
from dfslib.namenode.replication.group.replica import StoreReplica
from dfslib.namenode.replication.log.encoding import decode_writes
from dfslib.namenode.replication.log.port import Commit
from dfslib.runtime.audit import log_request
from dfslib.runtime.clocks import Clock, format_utc
from dfslib.transfer.answers import answer_json
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.transactions.hash_chain import lineage_of
from dfslib.tree.transactions.overlay import Overlay
from dfslib.version import VERSION
from dfslib.wire import messages, routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import format_replication
from dfslib.wire.group import GroupBody
from dfslib.wire.params import Params

_ELECTION_S: Final = 3.0
"""How long a request waits for a leader."""
_POLL_S: Final = 0.05
_OWN: Final = frozenset({("GET", routes.CLUSTER), ("GET", routes.LOGIN), ("POST", routes.CLUSTER_OPEN)})


T = TypeVar("T")


class LoggedStore:
    """A MetadataReader of a follower's store plus the commits that only its log has. Use it on the event loop.

    Only a leader makes a follower apply its log. So without one, the store alone may lack the last changes, such as the
    cluster's record and its tokens.
    """

    def __init__(self, replica: StoreReplica, members: Members) -> None:
        self._replica = replica
        self._members = members
        self._commits: list[Commit] = []
        self._writes: dict[bytes, bytes | None] = {}
        """The writes of `_commits`. They are cached, because unauthenticated requests read them."""

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        """Call `fn` on a snapshot of the store with the unapplied commits on top, and return its result.

        Raises what `fn` raises, or InputOutput.
        """
        return self._replica.read(lambda store: fn(self._over(store)))

    def _over(self, store: ReadTxn) -> ReadTxn:
        commits = self._members.commits_after(store.number)
        if commits != self._commits:
            self._writes = {key: value for commit in commits for key, value in decode_writes(commit.data).items()}
            self._commits = commits
        return Overlay(store, commits[-1].number, self._writes) if commits else store


class Leaderless:
    def __init__(
        self,
        settings: Mapping[str, Any],
        members: Members,
        store: LoggedStore,
        leader_url: Callable[[], str | None],
        authenticator: Authenticator,
        clock: Clock,
    ) -> None:
        """Serve requests from `store` while there is no leader. `authenticator` checks tokens against it."""
        self._settings = settings
        self._members = members
        self._store = store
        self._leader_url = leader_url
        self._authenticator = authenticator
        self._clock = clock
        self._started_s = clock.monotonic_s()
        self._has_waited = False
        """Whether a request has waited in vain since there last was a leader."""

    async def is_asked(self, request: web.Request) -> bool:
        """Return whether to serve a request locally: it can work without a leader, and none appears in a short wait."""
        if (request.method, request.path) not in _OWN or routes.HEADER_RELAYED in request.headers:
            return False
        until_s = self._clock.monotonic_s() + _ELECTION_S
        while self._leader_url() is None:
            if self._has_waited or self._clock.monotonic_s() > until_s:
                self._has_waited = True
                return True
            await asyncio.sleep(_POLL_S)
        self._has_waited = False
        return False

    def admit(self, request: web.Request) -> None:
        """Check the sender's rights. Raises as `Authenticator.admit`."""
        self._authenticator.admit(request, route_at(request.method, request.path))

    async def answer(self, request: web.Request) -> web.Response:
        """Serve a status, login or `open --force` request without a leader. Raises DfsError."""
        if request.path == routes.LOGIN:
            return answer_login(request, self._authenticator.clients, LEADERLESS)
        self.admit(request)
        if request.path == routes.CLUSTER_OPEN:
            try:
                await self._go_on_alone(request)
            except DfsError as error:  # success raises too, since the process restarts
                log_request("administration", request, **sender_of(request), outcome=error)
                raise
        cluster = self._store.read(records.get_cluster)
        cluster_id = "" if cluster is None else cluster.cluster_id
        uptime_s = self._clock.monotonic_s() - self._started_s
        return answer_waiting(self._settings, uptime_s, await self._detail(), self._members.status(), cluster_id)

    async def _go_on_alone(self, request: web.Request) -> None:
        """Handle `dfs namenode open`. Raises InvalidArgument without `force`, or as `Members.go_on_alone`."""
        if not Params(request.rel_url.raw_query_string, allowed("POST", request.path)).flag("force"):
            raise InvalidArgument(await self._detail())
        if self._store.read(records.get_cluster) is None:
            raise InvalidArgument("this namenode cannot continue alone: it has no metadata")
        await self._members.go_on_alone()

    async def _detail(self) -> str:
        head = self._store.read(lineage_of)
        time_ns, number = (0, 0) if head is None else (head.time_ns, head.number)
        return (
            f"the group has no leader: {await self._members.explain_no_leader()}. This namenode has all changes "
            f"up to {format_utc(time_ns)} (commit {number}); others may have acknowledged later ones"
        )


def answer_waiting(
    settings: Mapping[str, Any], uptime_s: float, detail: str, group: GroupBody, cluster_id: str = ""
) -> web.Response:
    """Return the cluster status of a namenode that knows no leader. `detail` gives the reason."""
    body = messages.ClusterBody(
        cluster_id=cluster_id,
        version=VERSION,
        protocol=routes.PROTOCOL_VERSION,
        replication=format_replication(settings["DFS_REPLICATION"]),
        min_replicas=settings["DFS_MIN_REPLICAS"] or 1,
        uptime_s=round(uptime_s, 3),
        garbage_blocks=0,
        nodes=[],
        metadata=messages.MetadataBody("waiting", detail),
        group=group,
    )
    body = replace(body, health=assess(Facts(body, has_leader=False)))
    return answer_json(body, headers={routes.HEADER_LEADER: ""})
