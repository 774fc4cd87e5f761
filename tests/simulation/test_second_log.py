"""Where a datanode follows the namenode's log, the loss of the namenode's disk loses nothing that was acknowledged."""

from __future__ import annotations

from asyncio import sleep
from urllib.parse import quote

from tests.simulation.cluster import Server
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene


async def followed(scene: Scene) -> Server:
    """The datanode that has each change."""
    status = await scene.status()
    url = next(node.url for node in status.nodes if node.id == status.metadata.log_copy)
    return next(one for one in scene.datanodes if f"//{one.process.ip}:" in url)


def content(number: int) -> bytes:
    return b"%d" % number * 1000


async def fill(scene: Scene, top: str) -> dict[str, bytes]:
    """Changes of several kinds; the files that are there then."""
    files = {f"{top}/{number}": content(number) for number in range(10)}
    for path, data in files.items():
        await scene.write(path, data)
    assert (await scene.call("POST", f"/fs{top}/0?op=rename&to={top}/moved")).status == 200
    files[f"{top}/moved"] = files.pop(f"{top}/0")
    assert (await scene.call("DELETE", f"/fs{top}/1")).status == 204
    del files[f"{top}/1"]
    return files


async def require_all(scene: Scene, files: dict[str, bytes]) -> None:
    assert {path: await scene.read(path) for path in files} == files
    await sleep(5)
    assert set(await found(scene)) <= {content(number) for number in range(10)}, "half of a file"
    assert await scene.is_healthy()


async def found(scene: Scene, folder: str = "/lost+found") -> list[bytes]:
    """What lies in blocks that the metadata does not know: the bytes of small files, of which it was to learn that they
    are on datanodes now."""
    listing = await scene.call("GET", f"/fs{folder}/")
    contents: list[bytes] = []
    for entry in listing.json()["entries"] if listing.status == 200 else []:
        path = f"{folder}/{quote(entry['name'])}"
        contents += await found(scene, path) if entry["type"] == "directory" else [await scene.read(path)]
    return contents


@scenario(DFS_CHECKPOINT_EVERY="3600")
async def test_all_that_was_acknowledged_is_restored(scene: Scene) -> None:
    await sleep(5)
    files = await fill(scene, "/a")
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    await require_all(scene, files)
    files |= await fill(scene, "/b")  # once more, before anything was copied from the restored one
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    await require_all(scene, files)


@scenario(DFS_CHECKPOINT_EVERY="3600", DFS_REPLICATION="1")
async def test_another_datanode_takes_over_from_one_that_hangs(scene: Scene) -> None:
    await sleep(5)
    hanging = await followed(scene)
    files = await fill(scene, "/a")
    scene.cluster.cut_off(hanging)
    assert (await scene.call("POST", "/fs/made?op=mkdir")).status == 201
    await sleep(3)
    assert await followed(scene) is not hanging
    files |= await fill(scene, "/b")
    scene.world.network.mend()
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    await require_all(scene, files)
    assert (await scene.call("HEAD", "/fs/made")).status == 200


@scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="1")
async def test_writes_go_on_while_no_datanode_follows(scene: Scene) -> None:
    await sleep(5)
    for datanode in scene.datanodes:
        scene.kill(datanode)
    assert (await scene.call("POST", "/fs/made?op=mkdir")).status == 201
    assert (await scene.status()).metadata.log_alone
    for datanode in scene.datanodes:
        datanode.start()
    await sleep(35)  # one that has failed is left alone for 30 s
    assert not (await scene.status()).metadata.log_alone
    scene.restart_on()
    await scene.until(scene.all_alive, "the metadata is restored")
    assert (await scene.call("HEAD", "/fs/made")).status == 200
