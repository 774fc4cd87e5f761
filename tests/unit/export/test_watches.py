"""Who listed a directory hears of what happens in it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from dfslib.export.watches import Listener, Watches
from dfslib.model import InodeId
from dfslib.runtime.system import CLOCK, EXECUTOR
from dfslib.wire.exports import Changed

NUMBER = InodeId(7)


class Client:
    """One connection."""

    def __init__(self, watches: Watches) -> None:
        self.watches = watches
        self.told = asyncio.Event()
        self.listener = Listener(self.told.set)

    def begin_list(self, folder: Path) -> bool:
        directory = os.open(folder, os.O_RDONLY)
        try:
            return self.watches.watch(directory, NUMBER, self.listener)
        finally:
            os.close(directory)

    def hears(self) -> list[Changed]:
        return self.watches.take(self.listener)


def run(check: Callable[[Watches, Client], Awaitable[None]]) -> None:
    async def begin() -> None:
        watches = Watches(CLOCK.monotonic_s, EXECUTOR)
        client = Client(watches)
        try:
            with watches.listening(client.listener):
                await check(watches, client)
        finally:
            watches.close()

    asyncio.run(begin())


def test_each_name_is_told_once_until_it_is_listed_again(tmp_path: Path) -> None:
    async def check(watches: Watches, client: Client) -> None:
        (tmp_path / "old").touch()
        assert client.begin_list(tmp_path)
        assert client.hears() == []
        for change in (
            lambda: (tmp_path / "old").write_text("1"),
            lambda: (tmp_path / "old").chmod(0o600),
        ):
            change()
        assert client.hears() == [Changed(NUMBER, [b"old"])]
        (tmp_path / "old").write_text("2")
        assert client.hears() == []
        assert client.begin_list(tmp_path)
        (tmp_path / "old").rename(tmp_path / "new")
        (changed,) = client.hears()
        assert sorted(changed.names or ()) == [b"new", b"old"]

    run(check)


def test_who_asks_nothing_is_told_as_well(tmp_path: Path) -> None:
    async def check(watches: Watches, client: Client) -> None:
        assert client.begin_list(tmp_path)
        (tmp_path / "new").touch()
        await client.told.wait()
        assert client.hears() == [Changed(NUMBER, [b"new"])]

    run(check)


def test_a_directory_that_is_gone(tmp_path: Path) -> None:
    async def check(watches: Watches, client: Client) -> None:
        (tmp_path / "d").mkdir()
        assert client.begin_list(tmp_path / "d")
        (tmp_path / "d").rmdir()
        assert client.hears() == [Changed(NUMBER, None)]

    run(check)


def test_more_than_the_kernel_remembers(tmp_path: Path) -> None:
    async def check(watches: Watches, client: Client) -> None:
        most = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
        if most > 1 << 16:
            pytest.skip("this machine remembers too much")
        assert client.begin_list(tmp_path)
        for number in range(most // 2 + 1):  # each of them two events, and none like the one before
            (tmp_path / str(number % 2)).touch()
            (tmp_path / str(number % 2)).unlink()
        assert client.hears() == [Changed(InodeId(0))]

    run(check)


def test_another_folder_is_there_now(tmp_path: Path) -> None:
    async def check(watches: Watches, client: Client) -> None:
        assert client.begin_list(tmp_path)
        watches.forget()
        assert client.told.is_set()
        assert client.hears() == [Changed(InodeId(0))]
        (tmp_path / "new").touch()
        assert client.hears() == []

    run(check)
