"""A tree that was removed slowly comes back whole, and older content never comes back silently."""

from __future__ import annotations

from asyncio import sleep

from tests.simulation.harness.scenario import scenario

FILES = ["a/1", "a/2", "a/deep/3", "b/4", "5"]


async def remove_slowly(scene, names):
    for name in ("old", "a/old"):
        await scene.write(f"/tree/{name}", b"old")
    for name in FILES:
        await scene.write(f"/tree/{name}", name.encode())
    for name in ("old", "a/old"):
        assert (await scene.call("DELETE", f"/fs/tree/{name}")).status == 204
    await sleep(30)
    for name in names:
        await sleep(45)  # so automatic snapshots see parts of the tree
        assert (await scene.call("DELETE", f"/fs/tree/{name}")).status == 204
    restored = (await scene.call("POST", "/history/tree?op=restore")).json()
    assert (restored["restored"], restored["after"]) == (len(names), None)
    for name in FILES:
        assert await scene.read(f"/tree/{name}") == name.encode()
    listed = (await scene.call("GET", "/history/?op=deleted")).json()["versions"]
    assert [one["path"] for one in listed] == ["/tree/a/old", "/tree/old"]


@scenario(1)
async def test_slow_removal_depth_first(scene):
    await remove_slowly(scene, ["5", "a/1", "a/2", "a/deep/3", "a/deep", "a", "b/4", "b", ""])


@scenario(1)
async def test_slow_removal_of_all_files_before_the_directories(scene):
    await remove_slowly(scene, [*FILES, "a/deep", "a", "b", ""])


@scenario(1)
async def test_undelete_warns_if_the_newest_version_was_evicted(scene):
    scene.datanodes[0].disk.size_bytes = 20 << 20
    await scene.write("/f", b"old")
    await sleep(20)
    await scene.write("/f", bytes(range(256)) * (12 << 12))
    assert (await scene.call("DELETE", "/fs/f")).status == 204
    await sleep(10)
    await scene.write("/large", bytes(range(256)) * (12 << 12))
    for target in ("f", "?op=deleted"):
        [listed] = (await scene.call("GET", f"/history/{target}")).json()["versions"]
        assert await scene.read(listed["attr"]["path"]) == b"old"
    assert listed["may_be_older"]
    assert (await scene.call("POST", "/history/f?op=restore")).json()["may_be_older"]
    assert await scene.read("/f") == b"old"
