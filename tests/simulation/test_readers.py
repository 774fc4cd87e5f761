"""What happens to a file while its reader is on his way from the namenode to a datanode, or takes his time there."""

from __future__ import annotations

import json
from urllib.parse import quote, urlsplit

import aiohttp

from tests.cluster.plain_http import Answer
from tests.simulation.cluster import PORT, STOP_S
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene

OLD, NEW = b"old" * 50_000, b"new" * 50_000


async def sent_to(scene: Scene, path: str) -> str:
    """Write a file, and ask where it is at any datanode."""
    await scene.write(path, OLD)
    url = urlsplit(json.loads((await scene.call("GET", f"/fs{path}?redirect=false")).body)["location"])
    return f"{url.path}?{url.query}"


async def arrive(scene: Scene, address: str) -> Answer:
    return await scene.call("GET", address, server=scene.datanodes[0])


async def move(scene: Scene, path: str, to: str) -> None:
    assert (await scene.call("POST", f"/fs{path}?op=rename&to={to}")).status < 300


@scenario()
async def test_a_reader_gets_what_his_path_has_or_had(scene: Scene) -> None:
    odd = "/" + quote("replaced ?#&+=;%2F\n[ä]")
    address = await sent_to(scene, odd)
    await scene.write(odd, NEW)
    assert (await arrive(scene, address)).body == NEW
    address = await sent_to(scene, "/moved")
    await move(scene, "/moved", "/elsewhere")
    assert (await arrive(scene, address)).body == OLD


@scenario()
async def test_a_reader_never_gets_what_was_written_under_another_path(scene: Scene) -> None:
    for path, moved, to, written in (("/a", "/a", "/b", "/b"), ("/c/file", "/c", "/d", "/d/file")):
        address = await sent_to(scene, path)
        await move(scene, moved, to)
        await scene.write(written, NEW)
        assert (await arrive(scene, address)).status == 410
        await scene.write(path, OLD)
        assert (await arrive(scene, address)).status == 410, "the path leads to another file"


@scenario()
async def test_a_reader_who_takes_nothing_holds_a_datanode_for_the_time_to_stop_and_no_longer(scene: Scene) -> None:
    await scene.write("/folder/long", OLD * 100)
    http = aiohttp.ClientSession()
    scene.world.users.append(http)
    answer = await http.get(f"http://{scene.namenode.process.ip}:{PORT}/fs/folder/?archive=tar")
    (datanode,) = (one for one in scene.datanodes if one.process.ip == answer.url.host)
    began_s = scene.world.loop.time()
    await scene.stop(datanode)
    assert STOP_S <= scene.world.loop.time() - began_s < 1.5 * STOP_S
    answer.close()
