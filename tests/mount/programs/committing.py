"""Commits numbers to a database, each in a transaction of its own, and prints those that are durable; or checks the
database, and prints all that it has.

committing.py KIND PLACE write|read; PLACE is a folder, or a server's URL.
"""

from __future__ import annotations

import itertools
import sqlite3
import sys
from collections.abc import Callable, Iterable
from typing import Final, Protocol

import lmdb
import psycopg
import redis


class Database(Protocol):
    def write(self, number: int, data: bytes) -> None:
        """Return when it is durable, as the database has it."""
        ...

    def read(self) -> Iterable[tuple[int, bytes]]:
        """All of it. Raises where the database finds itself damaged."""
        ...


class Sqlite:
    def __init__(self, place: str, journal: str, synchronous: str) -> None:
        self._database = sqlite3.connect(f"{place}/database", isolation_level=None)
        self._database.execute(f"PRAGMA journal_mode={journal}")
        self._database.execute(f"PRAGMA synchronous={synchronous}")
        self._database.execute("PRAGMA wal_autocheckpoint=20")
        self._database.execute("CREATE TABLE IF NOT EXISTS kept (number INTEGER PRIMARY KEY, data BLOB)")

    def write(self, number: int, data: bytes) -> None:
        self._database.execute("INSERT INTO kept VALUES (?, ?)", (number, data))

    def read(self) -> Iterable[tuple[int, bytes]]:
        assert self._database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return self._database.execute("SELECT number, data FROM kept")


class Lmdb:
    def __init__(self, place: str) -> None:
        self._database = lmdb.open(place, map_size=1 << 28)

    def write(self, number: int, data: bytes) -> None:
        with self._database.begin(write=True) as transaction:
            transaction.put(_key(number), data)

    def read(self) -> Iterable[tuple[int, bytes]]:
        with self._database.begin() as transaction:
            return [(int(key), data) for key, data in transaction.cursor()]


class RocksDb:
    def __init__(self, place: str) -> None:
        import rocksdict

        options = rocksdict.Options(raw_mode=True)
        options.set_paranoid_checks(True)
        options.set_write_buffer_size(64 << 10)  # it soon writes tables, and merges them
        self._database = rocksdict.Rdict(place, options)
        self._durable = rocksdict.WriteOptions()
        self._durable.sync = True

    def write(self, number: int, data: bytes) -> None:
        self._database.put(_key(number), data, self._durable)

    def read(self) -> Iterable[tuple[int, bytes]]:
        return [(int(key), data) for key, data in self._database.items()]


class Redis:
    def __init__(self, url: str) -> None:
        self._database = redis.Redis.from_url(url)

    def write(self, number: int, data: bytes) -> None:
        self._database.set(_key(number), data)

    def read(self) -> Iterable[tuple[int, bytes]]:
        for key in self._database.scan_iter():
            data = self._database.get(key)
            assert isinstance(data, bytes)
            yield int(key), data


class Postgres:
    def __init__(self, url: str) -> None:
        self._database = psycopg.connect(url, autocommit=True)
        self._database.execute("CREATE TABLE IF NOT EXISTS kept (number bigint PRIMARY KEY, data bytea)")

    def write(self, number: int, data: bytes) -> None:
        self._database.execute("INSERT INTO kept VALUES (%s, %s)", (number, data))
        if number % 40 == 0:
            self._database.execute("CHECKPOINT")

    def read(self) -> Iterable[tuple[int, bytes]]:
        return self._database.execute("SELECT number, data FROM kept").fetchall()


KINDS: Final[dict[str, Callable[[str], Database]]] = {
    "sqlite-wal": lambda place: Sqlite(place, "wal", "full"),
    "sqlite-rollback": lambda place: Sqlite(place, "delete", "extra"),  # with "full" the journal's end is not synced
    "lmdb": Lmdb,
    "rocksdb": RocksDb,
    "redis": Redis,
    "postgres": Postgres,
}


def _key(number: int) -> bytes:
    return b"%09d" % number


def _data(number: int) -> bytes:
    """Of some lengths, up to a few pages."""
    return b"%d " % number * (number * 37 % 1500)


def _read(database: Database) -> list[int]:
    numbers = []
    for number, data in database.read():
        assert data == _data(number), f"{number} has other bytes"
        numbers.append(number)
    return sorted(numbers)


def main() -> None:
    kind, place, what = sys.argv[1:]
    database = KINDS[kind](place)
    numbers = _read(database)
    if what == "read":
        print(*numbers)
        return
    for number in itertools.count(len(numbers)):
        database.write(number, _data(number))
        print(number, flush=True)


if __name__ == "__main__":
    main()
