"""Servers of databases for one test, on free ports, with their files in its folder."""

from __future__ import annotations

import atexit
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final, Protocol

import psycopg
import redis

from dfslib.namenode.replication.database.backend import Database
from dfslib.namenode.replication.database.postgres import PostgresDatabase
from dfslib.namenode.replication.database.redis import RedisDatabase
from tests.cluster.harness.real_cluster import free_ports, wait_until
from tests.suites import require

BINARIES: Final = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/usr/lib/postgresql/bin"))


class DatabaseServer(Protocol):
    url: str

    def start(self) -> None: ...

    def stop(self) -> None:
        """As a power cut does it, but for what the kernel has."""
        ...

    def connect(self) -> Database: ...

    def copy(self) -> Path:
        """Of its files, while it is stopped."""
        ...

    def put_back(self, copy: Path) -> None: ...

    def remove(self) -> None: ...


class RedisServer:
    def __init__(self, folder: Path, *settings: str) -> None:
        """`settings`: further ones, as `--name value`."""
        require("redis-server")
        self._folder = folder
        self._settings = ["--appendonly", "yes", "--appendfsync", "always", "--save", "", *settings]
        (self.port,) = free_ports(1)
        self.url = f"redis://127.0.0.1:{self.port}/0"
        folder.mkdir()
        self.start()

    def start(self) -> None:
        address = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", str(self._folder)]
        with (self._folder / "log").open("ab") as log:
            self.process = subprocess.Popen(["redis-server", *address, *self._settings], stdout=log)
        wait_until(lambda: listens(self.port), "Redis answers")

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()

    def connect(self) -> Database:
        return RedisDatabase(self.url)

    def is_whole_replica(self) -> bool:
        """Whether it follows its primary and has its first append-only file: before that, a kill leaves it nothing."""
        with redis.Redis.from_url(self.url) as client:
            told = client.info()
        is_writing = told["aof_rewrite_in_progress"] or told["aof_rewrite_scheduled"]
        return bool(told["master_link_status"] == "up" and told["aof_enabled"] and not is_writing)

    def copy(self) -> Path:
        copy = self._folder.with_name("copy")
        shutil.copytree(self._folder, copy)
        return copy

    def put_back(self, copy: Path) -> None:
        shutil.rmtree(self._folder)
        shutil.copytree(copy, self._folder)

    def remove(self) -> None:
        shutil.rmtree(self._folder)


_CAN_PASS: Final = ("--inh-caps", "+dac_read_search", "--ambient-caps", "+dac_read_search")
"""The folders above a test's own are for their owner."""
AS_USER: Final[Sequence[str]] = (
    ("setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups", *_CAN_PASS) if os.geteuid() == 0 else ()
)


def new_folder() -> Path:
    """Where PostgreSQL's user may go, and a thousand files are soon made and gone."""
    folder = Path(tempfile.mkdtemp(dir="/dev/shm"))
    if AS_USER:
        shutil.chown(folder, "postgres")
    return folder


@cache
def empty_cluster() -> Path:
    """Made once: it takes some seconds."""
    folder = new_folder()
    atexit.register(shutil.rmtree, folder)
    run_tool("initdb", "-D", folder / "empty", "-U", "postgres", "-A", "trust", "--no-sync")
    return folder / "empty"


def run_tool(name: str, *arguments: str | Path) -> None:
    require(BINARIES / name)
    command = [*AS_USER, str(BINARIES / name), *map(str, arguments)]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd="/", env={"LC_ALL": "C"})


class Postgres:
    """Debian's, which root cannot run, over files that `initdb` has made."""

    def __init__(self, folder: Path, log: Path, *settings: str, port: int = 0) -> None:
        """`settings`: further ones, as `-c name=value`."""
        self._folder = folder
        self._log = log
        self._settings = settings
        self.port = port or free_ports(1)[0]
        self.url = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"

    def execute(self, *statements: str) -> None:
        with psycopg.connect(self.url, autocommit=True) as connection:
            for statement in statements:
                connection.execute(statement)

    def start(self) -> None:
        (self._folder / "postmaster.pid").unlink(missing_ok=True)  # of one that was killed
        command = [*AS_USER, str(BINARIES / "postgres"), "-D", str(self._folder), "-p", str(self.port)]
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [*command, "-h", "127.0.0.1", "-k", "", *self._settings], stderr=log, cwd="/"
            )
        wait_until(self._answers, "PostgreSQL answers")

    def _answers(self) -> bool:
        """It listens before it has recovered."""
        asking = [str(BINARIES / "pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres"]
        return subprocess.run(asking, check=False).returncode == 0

    def stop(self) -> None:
        """Its other processes end when they miss this one."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()


class PostgresServer(Postgres):
    def __init__(self, folder: Path, primary: PostgresServer | None = None, port: int = 0) -> None:
        """`primary`: this one is its standby. `port`: in place of a free one."""
        require(BINARIES / "postgres")
        made = new_folder() / folder.name
        if primary is None:
            subprocess.run(["cp", "-a", empty_cluster(), made], check=True)
        else:
            run_tool("pg_basebackup", "-D", made, "-d", primary.url, "-R", "--checkpoint=fast", "--no-sync")
        super().__init__(made, made / "log", "-c", "recovery_init_sync_method=syncfs", port=port)
        self.start()

    def connect(self) -> Database:
        return PostgresDatabase(self.url)

    def copy(self) -> Path:
        copy = self._folder.with_name("copy")
        subprocess.run(["cp", "-a", self._folder, copy], check=True)
        return copy

    def put_back(self, copy: Path) -> None:
        shutil.rmtree(self._folder)
        subprocess.run(["cp", "-a", copy, self._folder], check=True)

    def remove(self) -> None:
        shutil.rmtree(self._folder.parent)


def listens(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True
