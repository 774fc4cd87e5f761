"""`committer.py commit|verify postgres|sqlite`: a container's program, with a volume at /data.

`commit` commits rows for ever, and appends what happens to /records/DATABASE, which is not in DFS. It ignores SIGTERM
and starts again after every error, so it stops writing only if it is fenced, and ends only if it is killed.
`verify` checks the database's integrity, and prints the keys of its rows.
"""

import contextlib
import itertools
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from pathlib import Path

MODE, DATABASE = sys.argv[1:]
HOST = os.environ.get("HOST")
SCHEMA = "CREATE TABLE IF NOT EXISTS rows (key text PRIMARY KEY, filler text)"
PAUSE_S = 0.01
"""Between commits, so that two databases and a swarm fit on two cores."""


def record(event, detail=""):
    with Path("/records", DATABASE).open("a") as records:
        records.write(f"{time.time():.3f} {HOST} {event} {' '.join(detail.split())}\n")


class Sqlite:
    def __init__(self, stack):
        self._connection = stack.enter_context(contextlib.closing(sqlite3.connect("/data/db", isolation_level=None)))
        assert self.run("PRAGMA journal_mode=WAL") == ["wal"]
        self.run("PRAGMA synchronous=FULL")

    def run(self, statement):
        return [row[0] for row in self._connection.execute(statement)]

    def check(self):
        assert (found := self.run("PRAGMA integrity_check")) == ["ok"], found


class Postgres:
    def __init__(self, stack):
        self._programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        if not Path("/data/PG_VERSION").exists():
            self._create()
        for lock in ("/data/postmaster.pid", "/tmp/.s.PGSQL.5432.lock"):
            Path(lock).unlink(missing_ok=True)  # its process id may be that of a thread here
        # Frequent checkpoints, so that failures also interrupt writes to the tables.
        settings = ["-c", "listen_addresses=", "-c", "shared_buffers=1MB", "-c", "checkpoint_timeout=30"]
        server = stack.enter_context(subprocess.Popen([self._programs / "postgres", "-D/data", "-k/tmp", *settings]))
        stack.callback(server.send_signal, signal.SIGQUIT)
        while subprocess.run([self._programs / "pg_isready", "-qh/tmp"], check=False).returncode:
            assert server.poll() is None, "postgres has exited"
            time.sleep(0.1)
        command = [self._programs / "psql", "-h/tmp", "-qAt", "-vON_ERROR_STOP=1"]
        self._client = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )

    def _create(self):
        """Copy a new database to the volume, which is several times quicker than running initdb there."""
        initdb = self._programs / "initdb"
        subprocess.run([initdb, "--data-checksums", "--no-sync", "--wal-segsize=1", "/tmp/new"], check=True)
        subprocess.run(["cp", "-r", "/tmp/new/.", "/data"], check=True)
        subprocess.run([initdb, "--sync-only", "/data"], check=True)

    def run(self, statement):
        print(f"{statement};\n\\echo done", file=self._client.stdin, flush=True)
        lines = []
        while (line := self._client.stdout.readline()) != "done\n":
            assert line, "psql has exited"
            lines.append(line.strip())
        return lines

    def check(self):
        options = ["-h/tmp", "--install-missing", "--heapallindexed", "--parent-check", "postgres"]
        subprocess.run([self._programs / "pg_amcheck", *options], stdout=sys.stderr, check=True)


OPEN = {"postgres": Postgres, "sqlite": Sqlite}[DATABASE]


def sign():
    """Keep appending the host's name to a file. It is opened each time, as a restarted database would open it."""
    while True:
        with contextlib.suppress(OSError), Path("/data/writers").open("a") as file:
            print(HOST, file=file, flush=True)
            os.fsync(file.fileno())
        time.sleep(0.1)


def commit():
    signal.signal(signal.SIGTERM, lambda *_: None)
    record("started")
    threading.Thread(target=sign).start()
    keys = (f"{HOST}-{time.time_ns()}-{number}" for number in itertools.count())
    while True:
        try:
            with contextlib.ExitStack() as stack:
                database = OPEN(stack)
                database.run(SCHEMA)
                for key in keys:
                    record("began", key)
                    database.run(f"INSERT INTO rows VALUES ('{key}', '{os.urandom(200).hex()}')")
                    record("acknowledged", key)
                    time.sleep(PAUSE_S)
        except (OSError, AssertionError, sqlite3.Error, subprocess.CalledProcessError) as error:
            record("failed", repr(error))
            time.sleep(0.5)


def verify():
    with contextlib.ExitStack() as stack:
        database = OPEN(stack)
        database.check()
        print(*database.run("SELECT key FROM rows"))


{"commit": commit, "verify": verify}[MODE]()
