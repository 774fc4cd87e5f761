"""A group whose log is in the database of `DFS_LOG_URL`. Every namenode started with that URL is a member."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from dfslib.config import ConfigError
from dfslib.errors import InvalidArgument, Unavailable
from dfslib.namenode.access.policy import OWN_NAME, Policy
from dfslib.namenode.replication.database.backend import Database
from dfslib.namenode.replication.database.driver import NOTE, DatabaseLog
from dfslib.namenode.replication.group.handover import Handover
from dfslib.namenode.replication.group.leaving import leave_group
from dfslib.namenode.replication.group.replica import StoreReplica
from dfslib.namenode.replication.log.port import Commit
from dfslib.runtime.own_address import Addresses, advertised_url
from dfslib.runtime.ports import Ports
from dfslib.transfer.http_errors import Handler
from dfslib.wire.group import GroupBody, NamenodeBody
from dfslib.wire.namenodes import PeerBody

_NEEDS_PEERS: Final = (
    "this needs a group with --peers, but this group's log is in a database (DFS_LOG_URL). To add a standby, start "
    "another namenode; to change the leader, stop it"
)
_SECRETS: Final = re.compile(r"(?<=://).*@|\W\w*passw\w*=.*", re.DOTALL | re.IGNORECASE)
"""Matches a URL's secrets. A password in the query may contain a bare &, so everything after it is removed."""


class DatabaseMembers:
    """The membership of a group whose log is in a database: the leader, and the standby namenodes that report to it."""

    quorum = 1

    def __init__(self, log: DatabaseLog) -> None:
        self._log = log

    def status(self) -> GroupBody:
        url, lag = self._log.leader_url, 0 if self._log.may_answer else None
        if url is None:
            return GroupBody()
        term, last = self._log.position
        others = [
            NamenodeBody(None, other, "follower", term, number, max(last - number, 0))
            for other, number in sorted(self._log.standbys.items())
        ]
        return GroupBody([NamenodeBody(None, url, "leader", term, last, lag), *others])

    async def add(self, peer: PeerBody) -> None:
        raise InvalidArgument(_NEEDS_PEERS)

    async def remove(self, id: int) -> None:
        raise InvalidArgument(_NEEDS_PEERS)

    async def transfer(self, id: int) -> None:
        raise InvalidArgument(_NEEDS_PEERS)

    async def give_way(self, successor: NamenodeBody) -> None:
        await self._log.resign()

    async def explain_no_leader(self) -> str:
        return "the group's log database (DFS_LOG_URL) does not answer, or a namenode is about to take over"

    def commits_after(self, number: int) -> list[Commit]:
        return []

    async def go_on_alone(self) -> None:
        raise InvalidArgument(_NEEDS_PEERS)


class ByDatabase:
    """A namenode group whose shared log is stored in PostgreSQL or Redis. Implements `Group`."""

    has_log = False
    awaited = ""
    members: DatabaseMembers
    """Set by `join`."""
    _folder: Path

    def __init__(self, settings: Mapping[str, Any], ports: Ports) -> None:
        """Validate the settings. Raises ConfigError if they are unsafe or the database's client package is missing."""
        policy = Policy.of(settings)
        knows_datanodes = settings["DFS_SECRET_FILE"] is not None or policy.join_port is not None
        if policy.needs_approval and not knows_datanodes and not settings["DFS_INSECURE"]:
            raise ConfigError(
                "DFS_LOG_URL needs a secret: without one, a namenode with another folder cannot tell your datanodes "
                "from strangers. Give all servers the same DFS_SECRET_FILE; or keep the same cluster.key in every "
                "namenode's folder and set DFS_INSECURE=true"
            )
        self._settings = settings
        self._ports = ports
        self._database = _database_at(settings["DFS_LOG_URL"])

    async def open(self, folder: Path) -> None:
        if not (folder / NOTE).exists():
            await asyncio.to_thread(leave_group, folder, self._ports)
        self._folder = folder

    @property
    def handlers(self) -> Mapping[str, Handler]:
        return {}

    async def join(self, replica: StoreReplica, handover: Handover) -> DatabaseLog:
        await replica.open()
        log = DatabaseLog(
            self._database,
            replica,
            self._folder,
            await self._own_url(),
            self._ports.lease_clock,
            self._ports.chance,
            self._ports.disk,
            accept_unsafe=self._settings["DFS_LOG_UNSAFE"],
            begin_anew=self._settings["DFS_LOG_BEGIN_ANEW"],
        )
        self.members = DatabaseMembers(log)
        return log

    async def run(self) -> None:
        """Do nothing: a database group has no membership to maintain."""

    async def _own_url(self) -> str:
        """Return the URL at which other namenodes reach this one. Raises Unavailable."""
        settings = self._settings
        scheme = "https" if settings["DFS_TLS_CERT"] else "http"
        port: int = settings["DFS_JOIN_PORT"] or settings["DFS_PORT"]  # followers relay new datanodes, too
        listens_on = settings["DFS_JOIN_HOST"] or settings["DFS_HOST"]
        if listens_on == OWN_NAME:  # others may not resolve that name, and it may have several addresses
            listens_on = ""
        chosen = advertised_url(settings["DFS_ADVERTISE_HOST"], listens_on, port, scheme)
        for host in _hosts_in(settings["DFS_LOG_URL"]):
            if url := await Addresses(port, chosen, "", scheme).url_towards(f"//{host}"):
                return url
        raise Unavailable("the address of this machine is not known: set DFS_ADVERTISE_HOST")


def _hosts_in(url: str) -> list[str]:
    """Return the URL's hosts without ports. PostgreSQL allows several, or the directory of a local socket."""
    places = unquote(urlsplit(url).netloc.rpartition("@")[2]).split(",")
    hosts = [place if place.endswith("]") else place.rsplit(":", 1)[0] for place in places]
    return [host if host and not host.startswith("/") else "localhost" for host in hosts]


def _database_at(url: str) -> Database:
    """Return the database back end for a URL, or raise ConfigError.

    The client packages quote the URL in their errors. To keep passwords out of the message, a URL that fails is parsed
    again without them.
    """
    with suppress(ValueError):
        return _by_scheme(url)
    try:
        _by_scheme(_SECRETS.sub("", url))
    except ValueError as error:
        raise ConfigError(f"DFS_LOG_URL cannot be used: {error}") from error
    raise ConfigError(
        "DFS_LOG_URL has a malformed password, or an invalid option after it. In a password write %25 for %, %26 "
        "for &, "
        "%3D for =, %20 for a space"
    )


def _by_scheme(url: str) -> Database:
    """Create the back end without connecting. Raises ValueError, or ConfigError if its package is missing."""
    kind = urlsplit(url).scheme
    try:
        if kind in ("postgresql", "postgres"):
            from dfslib.namenode.replication.database.postgres import PostgresDatabase

            return PostgresDatabase(url)
        from dfslib.namenode.replication.database.redis import RedisDatabase

        return RedisDatabase(url)
    except ImportError as error:
        extra = "postgres" if kind.startswith("postgres") else "redis"
        raise ConfigError(f"DFS_LOG_URL needs a package that is not installed: pip install 'dfs[{extra}]'") from error
