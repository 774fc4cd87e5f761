"""What happens to a file while its reader is on his way from the namenode to a datanode, or takes his time there."""

from __future__ import annotations

import asyncio
import io
import json
import tarfile
from urllib.parse import quote, urlsplit

import aiohttp
import pytest

from tests.cluster.harness.plain_http import Answer
from tests.simulation.harness.cluster import PORT, STOP_S
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene

OLD, NEW = b"old" * 50_000, b"new" * 50_000
COLLECTED_S = 15
"""By then a file without a name is gone; with a short DFS_GARBAGE_DELAY its blocks, too."""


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
    await scene.overwrite(odd, NEW)
    assert (await arrive(scene, address)).body == NEW
    address = await sent_to(scene, "/put")
    await scene.write("/put", NEW)
    assert (await arrive(scene, address)).body == OLD
    address = await sent_to(scene, "/moved")
    await move(scene, "/moved", "/elsewhere")
    assert (await arrive(scene, address)).body == OLD


@scenario()
async def test_a_reader_never_gets_what_was_written_under_another_path(scene: Scene) -> None:
    for path, moved, to, written in (("/a", "/a", "/b", "/b"), ("/c/file", "/c", "/d", "/d/file")):
        address = await sent_to(scene, path)
        await move(scene, moved, to)
        await scene.overwrite(written, NEW)
        assert (await arrive(scene, address)).status == 410
        await scene.write(path, OLD)
        assert (await arrive(scene, address)).status == 410, "the path leads to another file"


@scenario()
async def test_a_reader_is_not_told_that_a_path_has_no_file_where_it_always_had_one(scene: Scene) -> None:
    """Seed 151755 of `group`: the namenode that had sent him, and kept the file for him, was no more."""
    address = await sent_to(scene, "/replaced")
    await scene.stop(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_alive, "the namenode is back")
    await scene.write("/new", NEW)
    await move(scene, "/new", "/replaced")
    await asyncio.sleep(COLLECTED_S)
    assert (await arrive(scene, address)).status == 410


async def archive_a_folder_that_changes(scene: Scene, above: str, long_name: str) -> None:
    """Its reader takes his time over the first file."""
    await scene.write(f"/top/{long_name}", OLD * 100)
    for name in ("file", "folder", "link", "removed"):
        await scene.write(f"/top/{name}", OLD)
    await scene.write(f"{above}/outside", b"not below it")
    top = f"{above}/top"
    await move(scene, "/top", top)
    http = aiohttp.ClientSession()
    scene.world.users.append(http)
    async with http.get(f"http://{scene.namenode.process.ip}:{PORT}/fs{top}/?archive=tar") as answer:
        begin = await answer.content.readexactly(tarfile.BLOCKSIZE)
        for method, path, body in (
            ("PUT", "/new?mode=600", NEW + NEW),
            ("POST", f"/new?op=rename&to={top}/file", b""),
            ("POST", "/new?op=symlink&to=../outside", b""),
            ("POST", f"/new?op=rename&to={top}/link", b""),
            ("DELETE", f"{top}/removed", b""),
            ("DELETE", f"{top}/folder", b""),
            ("PUT", f"{top}/folder/in?parents=true&mode=644", b"in"),
        ):
            assert (await scene.call(method, f"/fs{path}", body)).status < 300
        await asyncio.sleep(COLLECTED_S)
        with tarfile.open(fileobj=io.BytesIO(begin + await answer.read())) as archive:
            found = {one.name: one for one in archive}
    assert list(found) == [f"top/{name}" for name in (long_name, "file", "folder", "link", "folder/in")]
    assert (found["top/file"].size, found["top/file"].mode) == (2 * len(NEW), 0o600)
    assert found["top/link"].linkname == "../outside"


@scenario(DFS_GARBAGE_DELAY="5", DFS_AUTO_SNAPSHOTS="false")
async def test_an_archive_has_what_takes_the_place_of_files_while_it_is_made(scene: Scene) -> None:
    await archive_a_folder_that_changes(scene, "/above", "a")


@scenario(DFS_GARBAGE_DELAY="5", DFS_AUTO_SNAPSHOTS="false")
async def test_an_archive_has_a_file_whose_path_is_too_long_to_ask_for(scene: Scene) -> None:
    await archive_a_folder_that_changes(scene, f"/{'d' * 200}" * 20, "a" * 200)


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


@scenario(1)
async def test_an_archive_of_a_folder_that_is_moved_away_is_not_taken_for_whole(scene: Scene) -> None:
    for name in ("a", "b"):
        await scene.write(f"/top/{name}", OLD * 100)
    http = aiohttp.ClientSession(version=aiohttp.HttpVersion10)  # which itself tells nothing of a body that breaks off
    scene.world.users.append(http)
    async with http.get(f"http://{scene.namenode.process.ip}:{PORT}/fs/top/?archive=tar") as answer:
        got = await answer.content.readexactly(tarfile.BLOCKSIZE)
        await move(scene, "/top", "/elsewhere")
        await asyncio.sleep(5)
        got += await answer.read()
    with pytest.raises(tarfile.ReadError), tarfile.open(fileobj=io.BytesIO(got)) as archive:
        archive.getmembers()
