"""Databases on a mount. What they have acknowledged is there, and they find themselves whole, whoever was killed: the
database, the mount or the namenode. `DFS_SEED` repeats a run."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest
import redis

from tests.cluster.harness.real_cluster import MakeCluster, wait_until
from tests.contract.databases import AS_USER, Postgres, RedisServer, run_tool
from tests.deadline import DEADLINE_S
from tests.interleaving import chance
from tests.mount.real_mount import MakeMount, run

COMMITTING: Final = Path(__file__).with_name("committing.py")
ROCKSDB: Final = pytest.param(
    "rocksdb", marks=pytest.mark.skipif(sys.version_info >= (3, 15), reason="needs rocksdict")
)
_GROWTH: Final = "auto-aof-rewrite-percentage"
_GROWTH_PERCENT: Final = "50"
"""Redis rewrites its files when they have grown by so much; 0: never."""


class Embedded:
    """A database that is in the program's own process."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.place = str(folder)

    def start(self) -> None:
        pass

    def kill(self) -> None:
        pass

    def check(self) -> None:
        """Further than its program does."""


class Redis(Embedded):
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        settings = ["--auto-aof-rewrite-min-size", "200kb", f"--{_GROWTH}", _GROWTH_PERCENT]
        self._server = RedisServer(folder, *settings)
        self.place = self._server.url

    def start(self) -> None:
        self._server.start()

    def kill(self) -> None:
        self._server.stop()

    def check(self) -> None:
        """While it rewrites none of its files, which it may begin as soon as it has started."""
        with redis.Redis.from_url(self.place) as client:
            client.config_set(_GROWTH, 0)
            wait_until(lambda: not client.info("persistence")["aof_rewrite_in_progress"], "Redis ends its rewrite")
            run("redis-check-aof appendonlydir/appendonly.aof.manifest", self._folder)
            client.config_set(_GROWTH, _GROWTH_PERCENT)


class PostgreSql(Embedded):
    def __init__(self, folder: Path) -> None:
        folder.mkdir(0o700)
        if AS_USER:
            shutil.chown(folder, "postgres")
        run_tool("initdb", "-D", folder, "-U", "postgres", "-A", "trust", "--data-checksums", "--wal-segsize=1")
        self._server = Postgres(folder, folder.parent.with_suffix(".postgres.log"))
        self._server.start()
        self.place = self._server.url

    def start(self) -> None:
        self._server.start()

    def kill(self) -> None:
        """All of its processes: they share memory."""
        process = self._server.process
        if process.poll() is not None:  # as it does itself where it cannot write
            return
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
        process.kill()
        process.wait()
        for child in children:
            with suppress(ProcessLookupError):
                os.kill(int(child), signal.SIGKILL)
        wait_until(lambda: not any(Path(f"/proc/{child}").exists() for child in children), "all have ended")

    def check(self) -> None:
        server = "-h", "127.0.0.1", "-p", str(self._server.port), "-U", "postgres"
        run_tool("pg_amcheck", "--install-missing", "--all", *server)


SERVERS: Final = {"postgres": PostgreSql, "redis": Redis}


class Writer:
    """Commits one number after the other, until the end."""

    def __init__(self, kind: str, place: str) -> None:
        self._process = subprocess.Popen(
            [sys.executable, str(COMMITTING), kind, place, "write"], stdout=subprocess.PIPE
        )
        assert self._process.stdout is not None
        self._acknowledged = self._process.stdout
        self._last = b"-1\n"

    def __enter__(self) -> Writer:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self._acknowledged.close()

    def go_on(self, count: int) -> None:
        """Return when so many more are acknowledged."""
        for _ in range(count):
            line = self._acknowledged.readline()
            assert line, "the program has ended"
            self._last = line

    def kill(self) -> int:
        """The last one that was acknowledged."""
        self._process.kill()
        self._process.wait(DEADLINE_S)
        for line in self._acknowledged:
            self._last = line
        return int(self._last)


@pytest.mark.parametrize("meta", ["local", "sync"])
@pytest.mark.parametrize("kind", ["postgres", "redis", "sqlite-wal", "sqlite-rollback", "lmdb", ROCKSDB])
def test_whoever_is_killed_nothing_that_was_committed_is_lost(
    kind: str, meta: str, make_cluster: MakeCluster, make_mount: MakeMount
) -> None:
    luck = chance()
    cluster = make_cluster(2)
    mount = make_mount(cluster.url, "-o", f"meta={meta}")
    database = SERVERS.get(kind, Embedded)(mount.path / "database")
    try:
        for victim in luck.sample(["database", "mount", "namenode"], 3):
            with Writer(kind, database.place) as writer:
                writer.go_on(luck.randrange(10, 100))
                time.sleep(luck.uniform(0, 0.03))  # it is killed anywhere in what it does
                if victim == "mount":
                    mount.kill()
                elif victim == "namenode":
                    cluster.namenode.kill()
                    cluster.namenode.start()
                    writer.go_on(10)
                database.kill()
                last = writer.kill()
            if victim == "mount":
                mount.start()
            database.start()
            there = run([sys.executable, str(COMMITTING), kind, database.place, "read"]).split()
            assert [int(number) for number in there] in (list(range(last + 1)), list(range(last + 2))), victim
            database.check()
    finally:
        database.kill()
