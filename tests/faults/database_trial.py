"""One trial of namenodes whose log is in a database. Clients, checks and most harms are those of group_trial.py;
here the namenodes also lose their folders, and the database is killed, paused, and replaced by its standby.

No harm loses a commit that was acknowledged, so no namenode may ask for an operator.
"""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import psycopg
import redis

from tests.cluster.harness.group import Group, is_leading, is_ready
from tests.cluster.harness.real_cluster import Server, wait_until
from tests.contract.databases import PostgresServer, RedisServer
from tests.faults import group_trial
from tests.faults.checker import Violation
from tests.faults.group_trial import Harm, Means, Plan, Stage, breakable_group

_AWAY_S: Final = 14.0
"""The database is away for up to this long: now and then longer than a commit waits for it."""
_NEVER_LOGGED: Final = ('.py", line ', "DFS_LOG_BEGIN_ANEW", "has lost commits", "refuses this namenode")
_OF_AIOHTTP: Final = "/aiohttp/"
"""It logs a traceback of its own frames where a connection ends before a request is sent."""


class Pair(Protocol):
    """A database and its standby, which has each commit before it is acknowledged."""

    url: str

    @property
    def primary(self) -> RedisServer | PostgresServer: ...

    @property
    def standby(self) -> RedisServer | PostgresServer: ...

    def promote(self) -> None:
        """The standby takes the place of the primary, which has ended, and gets a new standby."""
        ...

    def is_whole(self) -> bool:
        """Whether the standby follows."""
        ...

    def close(self) -> None: ...


class RedisPair:
    """See `Pair`. The promoted replica takes the primary's port, as it would take its address or name."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.primary = RedisServer(folder / "redis", "--repl-diskless-sync-delay", "0")
        self.url = self.primary.url
        self._promotions = 0
        self.standby = self._new_standby()

    def _new_standby(self) -> RedisServer:
        standby = RedisServer(self._folder / f"redis{self._promotions}", "--repl-diskless-sync-delay", "0")
        with redis.Redis.from_url(standby.url) as client:
            client.replicaof("127.0.0.1", str(self.primary.port))
        return standby

    def promote(self) -> None:
        with redis.Redis.from_url(self.standby.url) as client:
            client.replicaof("NO", "ONE")
            client.config_set("port", self.primary.port)
        self.standby.port, self.standby.url = self.primary.port, self.url
        self.primary.remove()
        self.primary = self.standby
        self._promotions += 1
        self.standby = self._new_standby()

    def is_whole(self) -> bool:
        return self.standby.is_whole_replica()

    def close(self) -> None:
        self.primary.stop()
        self.standby.stop()


class PostgresPair:
    """See `Pair`. The URL names both ports, and a new standby takes that of the former primary."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder / "postgres"
        self.primary = PostgresServer(self._folder)
        self.primary.execute(
            "ALTER SYSTEM SET synchronous_standby_names = '*'",
            "ALTER SYSTEM SET wal_keep_size = '64MB'",
            "ALTER SYSTEM SET wal_retrieve_retry_interval = '200ms'",
            "SELECT pg_reload_conf()",
        )
        self.standby = PostgresServer(self._folder, self.primary)
        self.url = self.primary.url.replace("@", f"@127.0.0.1:{self.standby.port},")

    def promote(self) -> None:
        self.standby.execute("SELECT pg_promote()")
        former, self.primary = self.primary, self.standby
        former.remove()
        self.standby = PostgresServer(self._folder, self.primary, former.port)

    def is_whole(self) -> bool:
        with psycopg.connect(self.primary.url) as connection:
            asked = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'sync'"
            return bool(connection.execute(asked).fetchall())

    def close(self) -> None:
        for server in {self.primary, self.standby}:
            server.stop()
            server.remove()


PAIRS: Final[dict[str, Callable[[Path], Pair]]] = {"redis": RedisPair, "postgres": PostgresPair}


def lose_folder(stage: Stage) -> None:
    _lose_folders(stage, stage.one())


def lose_all_folders(stage: Stage) -> None:
    _lose_folders(stage, stage.group.namenodes)


def _lose_folders(stage: Stage, servers: Sequence[Server]) -> None:
    stage.say("kill, and delete the folder of", servers)
    for server in servers:
        server.kill()
    for server in servers:
        shutil.rmtree(server.env["DFS_DB_PATH"])
        server.start()


def kill_database(pair: Pair, stage: Stage) -> None:
    stage.say("kill the database", [])
    pair.primary.stop()
    stage.wait(_AWAY_S)
    pair.primary.start()


def pause_database(pair: Pair, stage: Stage) -> None:
    """It does later what it was asked meanwhile, also for those who wait no more."""
    stage.say("pause the database", [])
    _pause(stage, pair.primary.process.pid)


def pause_standby(pair: Pair, stage: Stage) -> None:
    """Commits wait for that of a PostgreSQL, and go on without that of a Redis."""
    stage.say("pause the standby of the database", [])
    _pause(stage, pair.standby.process.pid)


def _pause(stage: Stage, pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    children = [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    try:
        _signal(children, signal.SIGSTOP)
        stage.wait(_AWAY_S)
    finally:
        _signal([*children, pid], signal.SIGCONT)


def _signal(pids: Sequence[int], number: signal.Signals) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):  # the process of a connection has ended with it
            os.kill(pid, number)


def promote(pair: Pair, stage: Stage) -> None:
    """Every second time the leader dies with the database, and nobody repeats its last commit."""
    dying = stage.leader() if stage.random.random() < 0.5 else []
    stage.say("promote the standby of the database" + ", and kill" * len(dying), dying)
    pair.primary.stop()
    for server in dying:
        server.kill()
    stage.wait(3)
    pair.promote()
    for server in dying:
        server.start()


def harms(pair: Pair, means: Means) -> list[Harm]:
    """All that are possible here. Those of any group come once each, so that a trial has time for the database's."""
    of_database: list[Harm] = [partial(harm, pair) for harm in (kill_database, pause_database, pause_standby)]
    of_database += [partial(promote, pair)] * 3
    return [*dict.fromkeys(group_trial.harms_of_any_group(means)), lose_folder, lose_all_folders, *of_database]


def run_trial(group: Group, pair: Pair, seed: int, seconds: float, means: Means, chosen: Sequence[Harm] = ()) -> None:
    """As `group_trial.run_trial`; with all harms, unless some are `chosen`."""

    def is_whole() -> bool:
        _check_logs(group)
        return pair.is_whole() and all(map(is_ready, group.namenodes)) and _answers(group)

    group_trial.run_trial(group, seed, seconds, means, Plan(chosen or harms(pair, means), is_whole))
    _check_logs(group)


def _answers(group: Group) -> bool:
    """A namenode is ready as soon as it has heard of a leader, which may be dead."""
    return any(map(is_leading, group.namenodes))


def _check_logs(group: Group) -> None:
    for server in group.namenodes:
        for line in server.log.read_text().splitlines():
            if any(words in line for words in _NEVER_LOGGED) and _OF_AIOHTTP not in line:
                raise Violation(f"{server.name} has logged: {line}")


@contextmanager
def breakable_database(folder: Path, kind: str) -> Iterator[tuple[Group, Pair, Means]]:
    """A group as `breakable_group` makes it, on a new database of that kind (`PAIRS`)."""
    with closing(PAIRS[kind](folder)) as pair:
        wait_until(pair.is_whole, "the standby follows")
        with breakable_group(folder, pair.url) as (group, means):
            group.wait_ready()
            yield group, pair, means
