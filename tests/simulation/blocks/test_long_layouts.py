"""Downloads of files whose layouts reach the datanode in parts. What is not listed yet is never taken for a hole."""

from __future__ import annotations

from asyncio import sleep
from contextlib import asynccontextmanager
from unittest.mock import patch

import aiohttp
import pytest

from dfslib.namenode.api.http.files import locations
from dfslib.namenode.blocks.fragments import Sweep
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from tests.simulation.blocks.test_defragmentation import Image
from tests.simulation.harness.cluster import PORT
from tests.simulation.harness.scenario import scenario

PART = 50


@asynccontextmanager
async def fragmented(scene, size, replication):
    """Yield an image that stays fragmented, and the number of extents in each layout that a datanode fetches."""
    layout, fetched = NamenodeClient.layout, []

    async def counted(*arguments):
        body = await layout(*arguments)
        fetched.append(len(body.extents))
        return body

    with (
        patch.multiple(locations, _LAYOUT_EXTENTS=PART, _WHOLE_EXTENTS=10),
        patch.object(Sweep, "step", return_value=None),
        patch.object(NamenodeClient, "layout", counted),
    ):
        image = Image(scene, size)
        await image.open(replication)
        for _ in range(3):
            await image.overwrite(300)
        yield image, fetched


@scenario()
async def test_every_kind_of_download_gets_all_bytes(scene):
    async with fragmented(scene, 3 << 20, "1") as (image, fetched):
        expected = bytes(image.expected)
        assert (await scene.call("GET", "/fs/image", Range="bytes=2000000-2000099")).body == expected[2_000_000:][:100]
        assert fetched in ([1], [2])
        assert (await scene.call("GET", "/fs/image", Range="bytes=-400000")).body == expected[-400_000:]
        assert await scene.read("/image") == expected
        several = (await scene.call("GET", "/fs/image", Range="bytes=2500000-2999999,10-300009")).body
        assert 0 < several.index(expected[2_500_000:3_000_000]) < several.index(expected[10:300_010])
        assert expected in await scene.read("/?archive=tar")
        assert max(fetched) == PART


@scenario()
async def test_a_download_is_aborted_if_the_file_changes_before_its_layout_is_complete(scene):
    http = aiohttp.ClientSession()
    scene.world.users.append(http)
    async with fragmented(scene, 24 << 20, "3") as (image, _):
        async with http.get(f"http://{scene.namenode.process.ip}:{PORT}/fs/image") as response:
            await sleep(1)
            await image.overwrite(10)
            with pytest.raises(aiohttp.ClientPayloadError):
                await response.read()
        assert await scene.read("/image") == image.expected
