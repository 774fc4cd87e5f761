"""The volume plugin's definitions across hosts, and its record of which containers use a volume."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from dfslib.errors import NotFound, Unavailable
from dfslib.runtime.system import CLOCK, DISK
from dfslib.volumes import driver as driver_module
from dfslib.volumes.catalog import Catalog
from dfslib.volumes.driver import Driver, PluginFolders
from dfslib.volumes.state import State


class File:
    """The cluster's file of definitions."""

    def __init__(self):
        self.data, self.is_away = None, False

    def read(self):
        if self.is_away:
            raise Unavailable("the cluster is away")
        return self.data

    def replace(self, old, new):
        is_current = self.read() == old
        self.data = new if is_current else self.data
        return is_current


def host(folder, name, file):
    return Catalog(State(folder / name, DISK), file, CLOCK)


def test_a_removal_reaches_other_hosts_and_a_lost_file_does_not(tmp_path):
    async def run():
        file = File()
        one, two = host(tmp_path, "one", file), host(tmp_path, "two", file)
        for name in ("kept", "removed", "used"):
            await one.create(name, {})
        (await two.find("used")).users.append("container")
        for name in ("removed", "used"):
            await one.remove(one.known(name))
        with pytest.raises(NotFound):
            await two.find("removed")
        assert (await two.find("used")).subdir == "/volumes/used"
        file.data = None
        await two.refresh()
        assert (await host(tmp_path, "three", file).find("kept")).subdir == "/volumes/kept"

    asyncio.run(run())


def test_older_definitions_are_taken_over_and_never_redirected(tmp_path):
    async def run():
        file = File()
        for name in ("one", "two"):
            (tmp_path / name).write_text(f'[{{"name": "web", "subdir": "/{name}", "created": ""}}]')
        one, two, new = (host(tmp_path, name, file) for name in ("one", "two", "new"))
        assert [(await each.find("web")).subdir for each in (one, two, new)] == ["/one", "/two", "/one"]
        await two.remove(two.known("web"))
        assert (await two.find("web")).subdir == "/one"

    asyncio.run(run())


@pytest.mark.parametrize("content", [None, b"{", b'{"v": {"subdir": "/", "created": "", "token_file": "/a,suid"}}'])
def test_without_usable_definitions_a_name_is_reserved(tmp_path, content):
    async def run():
        file = File()
        file.data, file.is_away = content, content is None
        assert (await host(tmp_path, "one", file).find("v")).is_reserved
        with pytest.raises(NotFound):
            await host(tmp_path, "one", file).find("a" * 64)
        file.data, file.is_away = None, False
        restarted = host(tmp_path, "one", file)
        with pytest.raises(Unavailable, match="docker volume rm v"):
            await restarted.defined("v")
        await host(tmp_path, "two", file).create("v", {"subdir": "/there"})
        assert (await restarted.defined("v")).subdir == "/there"

    asyncio.run(run())


def test_a_mount_that_fails_takes_nothing_from_who_was_given_it_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    works = True

    async def attach(tree: Path, token_file: str) -> None:
        if not works:
            raise Unavailable("the cluster is away")

    monkeypatch.setattr(driver_module, "bind", lambda tree, subdir, place: None)
    state = State(tmp_path / "volumes.json", DISK)
    catalog = Catalog(state, File(), CLOCK)
    driver = Driver(state, PluginFolders(tmp_path / "mnt", tmp_path / "volumes", attach), catalog)

    async def run() -> None:
        nonlocal works
        await catalog.create("v", {})
        await driver.mount("v", "one")
        works = False
        for user in ("one", "two"):
            with pytest.raises(Unavailable):
                await driver.mount("v", user)

    asyncio.run(run())
    assert catalog.known("v").users == ["one"]
    assert State(tmp_path / "volumes.json", DISK).volumes["v"].users == ["one"]
