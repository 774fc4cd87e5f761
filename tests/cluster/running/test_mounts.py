"""What operators are told of mounts: by the namenode, as metrics, and on the page."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from prometheus_client.parser import text_string_to_metric_families
from selenium import webdriver

from dfslib.client.namenode import HttpNameNode
from dfslib.client.results import MountInfo
from dfslib.model import ROOT, FileType, InodeId
from dfslib.wire import session as wire
from tests.cluster.api.test_sessions import Client, greeting
from tests.cluster.harness.browser import Page, needs_browser
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster


@asynccontextmanager
async def mounted(cluster: Cluster, name: str) -> AsyncIterator[Client]:
    client = Client(cluster.url)
    await client.connect(wire.encode(greeting(name)))
    try:
        yield client
        await client(wire.Goodbye())
    finally:
        await client.close()


async def own_directory(mount: Client, name: bytes) -> InodeId:
    made = await mount.attributes(wire.Create(ROOT, name, FileType.DIRECTORY, 0o755, 0, 0))
    given = await mount(wire.Acquire(made.attr.ino))
    assert isinstance(given, wire.Grant)
    assert given.attr is not None
    return made.attr.ino


def test_each_mount_is_listed_with_what_it_has_to_itself(cluster: Cluster) -> None:
    def listed() -> dict[str, MountInfo]:
        with HttpNameNode(cluster.url) as dfs:
            return {mount.name: mount for mount in dfs.mounts()}

    def first(limit: int) -> tuple[int, list[str]]:
        found = call(cluster.url, "GET", f"/cluster/mounts?limit={limit}").json()
        return found["count"], [mount["name"] for mount in found["mounts"]]

    async def run() -> None:
        async with mounted(cluster, "a:/mnt"), mounted(cluster, "b:/mnt") as b:
            directory = await own_directory(b, b"listed")
            assert await asyncio.to_thread(first, 1) == (2, ["a:/mnt"])
            await b(wire.Follow([], lost=2))
            assert await asyncio.to_thread(first, 1) == (2, ["b:/mnt"])
            known = (await asyncio.to_thread(listed))["b:/mnt"]
            assert (known.connected, known.directories, known.recalls, known.lost) == (True, 1, 0, 2)
            metrics = (await asyncio.to_thread(call, cluster.url, "GET", "/metrics")).body
            assert b"\ndfs_delegation_lost 2.0\n" in metrics
            assert b"\ndfs_delegation_untold 0.0\n" in metrics
            await b(wire.Release(wire.Level.READ, [directory]))
            assert (await asyncio.to_thread(listed))["b:/mnt"].directories == 0

    asyncio.run(run())


def scraped(cluster: Cluster) -> dict[tuple[str, ...], dict[str, float]]:
    """What is said of mounts, by name and id."""
    found: dict[tuple[str, ...], dict[str, float]] = {}
    for family in text_string_to_metric_families(call(cluster.url, "GET", "/metrics").body.decode()):
        for sample in family.samples if family.name.startswith("dfs_mount") else ():
            labels = (sample.labels["mount"], sample.labels["id"]) if sample.labels else ()
            found.setdefault(labels, {})[sample.name.removeprefix("dfs_mount_")] = sample.value
    return found


def test_each_mount_has_metrics_whatever_it_calls_itself(cluster: Cluster) -> None:
    name = 'é\\"} 1\ndfs_mounts 7\r\x1b'

    async def run() -> None:
        async with mounted(cluster, name) as a, mounted(cluster, name) as b:
            directory = await own_directory(b, b"recalled")
            asking = asyncio.create_task(a(wire.GetAttr(directory)))
            while not any(one.get("recalls_total") for one in (await asyncio.to_thread(scraped, cluster)).values()):
                assert not asking.done()
            await b(wire.Release(wire.Level.READ, [directory]))
            await asking
            await own_directory(a, b"kept")
            await a(wire.Follow([], lost=2))
            found = await asyncio.to_thread(scraped, cluster)
            named = [values for labels, values in found.items() if labels[:1] == ('é\\"} 1?dfs_mounts 7??',)]
            for values in named:
                assert values.pop("requests_total") > 0
                assert (values.pop("read_bytes_total"), values.pop("written_bytes_total")) == (0, 0)
            assert named == [
                {"connected": 1, "delegations": 1, "recalls_total": 0, "fences_total": 0, "untold": 0, "lost": 2},
                {"connected": 1, "delegations": 0, "recalls_total": 1, "fences_total": 0, "untold": 0, "lost": 0},
            ]

    asyncio.run(run())


@needs_browser
def test_the_page_shows_them_and_warns_of_what_is_lost(driver: webdriver.Chrome, cluster: Cluster) -> None:
    page = Page(driver, cluster.url)

    def look() -> None:
        page.open("#cluster")
        page.wait(lambda: "c:/mnt Connected" in page.find("#mounts").text, "the mount is listed")
        assert page.find("#mounts").text.splitlines()[-1].endswith(" 0 1 0 3")
        page.wait(lambda: "conflicted or failed on the mount c:/mnt" in page.find("body").text, "it is a finding")

    async def run() -> None:
        async with mounted(cluster, "c:/mnt") as mount:
            await own_directory(mount, b"shown")
            await mount(wire.Follow([], lost=3))
            await asyncio.to_thread(look)

    asyncio.run(run())
