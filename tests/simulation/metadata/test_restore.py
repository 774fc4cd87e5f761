"""The namenode's folder is lost, or an old one: it restores the metadata from the datanodes' copies."""

from __future__ import annotations

import shutil
import time
from asyncio import sleep
from pathlib import Path
from unittest.mock import patch

import msgspec

from dfslib.cli.status import lines
from dfslib.client.results import status_of
from dfslib.errors import NoSpace
from dfslib.namenode.store.committer import Committer
from dfslib.wire.messages import MetadataBody
from tests.simulation.harness.cluster import Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

_COPIED_S = 15
"""By then each datanode has a copy of all that was done before."""

_CLOCKS_DIFFER_S = 0.2
_RESTORE_STEPS = 100
"""A restore takes some more."""


async def metadata(scene: Scene) -> MetadataBody:
    return (await scene.status()).metadata


def copy_folder(namenode: Server) -> Path:
    """A backup of what it has now."""
    backup = namenode.folder.with_name("backup")
    namenode.copy(backup)
    return backup


async def begun_again(scene: Scene) -> None:
    await scene.until(scene.all_alive, "the metadata is open, and all datanodes are there")
    assert (await metadata(scene)).state == "open"


@scenario(DFS_GARBAGE_DELAY="5")
async def test_what_was_copied_is_restored_and_the_rest_is_in_lost_and_found(scene: Scene) -> None:
    contents = {f"/old/{number}": b"%d" % number * 1000 for number in range(20)}
    for path, data in contents.items():
        await scene.write(path, data)
    await sleep(_COPIED_S)
    for name, value in {"DFS_CHECKPOINT_EVERY": "3600", "DFS_LOG_COPIES": "0", "DFS_MIN_REPLICAS": "2"}.items():
        scene.namenode.set(name, value)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await begun_again(scene)
    big = b"0123456789abcdef" * 20_000
    await scene.write("/home/new.txt", b"first")
    await scene.write("/home/new.txt", b"second")
    await scene.write("/home/big", big)
    last = (await scene.call("GET", "/fs/old")).json()["entries"][-1]["ino"]
    scene.restart_on()
    await begun_again(scene)
    for path, data in contents.items():
        assert await scene.read(path) == data
    assert (await scene.call("GET", "/fs/home")).status == 404
    state = await metadata(scene)
    assert state.held
    assert state.restored_until is not None
    assert state.restored_until <= time.time()
    await sleep(10)
    assert await scene.read("/lost+found/home/big") == big
    found = {await scene.read(f"/lost+found/home/new.txt{end}") for end in ("", "%20(2)")}
    assert found == {b"first", b"second"}
    assert await scene.is_healthy()
    await scene.write("/later", b"later")
    later = (await scene.call("HEAD", "/fs/later")).headers["x-dfs-inode"]
    assert int(later) > last + 1_000_000, "numbers of files that are not known any more are not given again"
    released = (await scene.call("POST", "/cluster/release")).json()
    assert released["metadata"]["held"] is False
    await sleep(20)
    assert await scene.read("/lost+found/home/big") == big


@scenario(DFS_LOG_COPIES="0")
async def test_without_a_second_log_small_files_are_safe_on_the_namenode_s_disk(scene: Scene) -> None:
    await scene.write("/small", b"bytes")
    for server in scene.cluster.servers:
        server.kill(loses_power=True)
    await sleep(_COPIED_S)
    await begun_again(scene)
    assert await scene.read("/small") == b"bytes"
    assert all(map(blocks, scene.datanodes))
    scene.restart_on()
    await begun_again(scene)
    assert await scene.read("/small") == b"bytes"


@scenario(DFS_LOG_COPIES="0")
async def test_without_a_second_log_small_files_reach_datanodes_after_the_answer(scene: Scene) -> None:
    for datanode in scene.datanodes:
        scene.cluster.cut_off(datanode)
    await scene.write("/small", b"bytes")
    assert not any(map(blocks, scene.datanodes))


async def tells_of_small_files_alone(scene: Scene) -> bool:
    status = status_of(msgspec.to_builtins(await scene.status()))
    is_told = any("small files may be only on" in line for line in lines(status, time.time(), verbose=True))
    assert is_told == status.metadata.small_files_alone
    return is_told


@scenario(DFS_LOG_COPIES="0")
async def test_the_status_tells_that_small_files_are_on_one_disk_at_first(scene: Scene) -> None:
    assert await tells_of_small_files_alone(scene)


@scenario(DFS_LOG_COPIES="0", DFS_MIN_REPLICAS="2")
async def test_also_where_only_those_of_mounts_are(scene: Scene) -> None:
    assert await tells_of_small_files_alone(scene)


@scenario(namenodes=3, DFS_LOG_COPIES="0")
async def test_that_of_a_group_does_not(scene: Scene) -> None:
    assert not await tells_of_small_files_alone(scene)


@scenario(DFS_LOG_COPIES="0", DFS_MIN_REPLICAS="2")
async def test_of_what_was_written_last_the_names_are_lost(scene: Scene) -> None:
    acknowledged: dict[str, float] = {}
    for number in range(150):
        await scene.write(f"/f{number}", b"%d" % number)
        acknowledged[f"/f{number}"] = time.time()
        await sleep(0.1)
    copied_until = (await metadata(scene)).copied_until
    scene.restart_on()
    await begun_again(scene)
    await sleep(10)
    assert copied_until is not None
    old = [path for path, written_s in acknowledged.items() if written_s < copied_until - _CLOCKS_DIFFER_S]
    assert 0 < len(old) < len(acknowledged)
    for path in acknowledged:
        is_there = (await scene.call("HEAD", f"/fs{path}")).status == 200
        assert is_there or path not in old
        assert await scene.read(path if is_there else f"/lost+found{path}") == path[2:].encode()


@scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="0")
async def test_stopped_right_after_the_first_write_and_lost(scene: Scene) -> None:
    await scene.write("/first", b"first")
    await scene.stop(scene.namenode)
    scene.restart_on()
    await begun_again(scene)
    assert await scene.read("/first") == b"first"


@scenario(2, DFS_LOG_COPIES="0")
async def test_stopped_right_after_a_restore_and_lost_again(scene: Scene) -> None:
    """Before the first round that copies anything: what was restored has to reach the datanodes as well."""
    await scene.write("/old", b"old")
    await sleep(_COPIED_S)
    scene.namenode.set("DFS_CHECKPOINT_EVERY", "3600")
    scene.restart_on()
    await begun_again(scene)
    await scene.write("/new", b"new")
    await scene.stop(scene.namenode)
    scene.restart_on()
    await begun_again(scene)
    for name in ("old", "new"):
        assert await scene.read(f"/{name}") == name.encode()


@scenario()
async def test_one_datanode_away_another_one_damaged(scene: Scene) -> None:
    await scene.write("/file", b"content")
    await sleep(_COPIED_S)
    away, damaged, _ = scene.datanodes
    scene.kill(away)
    for path in (damaged.folder / "metadata").iterdir():
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
    scene.restart_on()
    await begun_again(scene)
    assert await scene.read("/file") == b"content"
    away.start()
    await begun_again(scene)


@scenario()
async def test_killed_in_the_middle_of_the_restore(scene: Scene) -> None:
    """At any step of it; test_filling.py has every one of them."""
    for number in range(50):
        await scene.write(f"/many/{number}", b"x" * 100)
    await sleep(_COPIED_S)
    scene.restart_on()
    copies = scene.namenode.folder / "db" / "restore"

    async def is_restoring() -> bool:
        return copies.exists()

    await scene.until(is_restoring, "the restore begins", every_s=1e-3)
    scene.namenode.kill(scene.world.chance.randrange(_RESTORE_STEPS))
    await sleep(1)
    await begun_again(scene)
    assert len((await scene.call("GET", "/fs/many")).json()["entries"]) == 50
    await sleep(5)
    assert await scene.is_healthy()


@scenario(2)
async def test_an_older_copy_of_the_folder_is_put_back(scene: Scene) -> None:
    """As from a backup. What was done since is on the datanodes, and nothing of it is deleted."""
    await scene.write("/before", b"before")
    backup = copy_folder(scene.namenode)
    await scene.write("/after", b"after" * 1000)
    await sleep(_COPIED_S)
    scene.restart_on(backup)
    await begun_again(scene)
    assert list(scene.namenode.folder.glob("db/outdated-*")), "the old metadata is set aside"
    assert await scene.read("/before") == b"before"
    assert await scene.read("/after") == b"after" * 1000
    metrics = (await scene.call("GET", "/metrics")).body
    assert b"dfs_metadata_held 1.0" in metrics
    assert b"dfs_metadata_copy_failures_total" in metrics


@scenario(2)
async def test_damaged_right_after_an_older_copy_was_replaced(scene: Scene) -> None:
    """No datanode has a copy of what was restored, nor of what was written since."""
    backup = copy_folder(scene.namenode)
    await scene.write("/before", b"before")
    await sleep(_COPIED_S)
    scene.namenode.set("DFS_CHECKPOINT_EVERY", "3600")
    scene.restart_on(backup)
    await begun_again(scene)
    assert list(scene.namenode.folder.glob("db/outdated-*")), "the old metadata is set aside"
    await scene.write("/after", b"after")
    scene.kill(scene.namenode)
    (scene.namenode.folder / "db" / "data.mdb").write_bytes(b"")
    scene.namenode.start()
    await begun_again(scene)
    for name in ("before", "after"):
        assert await scene.read(f"/{name}") == name.encode()


@scenario(2, DFS_DEAD_AFTER="10")
async def test_new_volumes_do_not_make_an_old_one_forgotten(scene: Scene) -> None:
    await scene.write("/file", b"content")
    await sleep(_COPIED_S)
    emptied = scene.datanodes[1]
    scene.kill(emptied)
    shutil.rmtree(emptied.folder)
    emptied.start()
    scene.restart_on()
    await sleep(30)
    assert "lists 2 datanodes" in (await metadata(scene)).detail, "it waits for the volume that is lost, too"
    assert (await scene.call("POST", "/cluster/restore")).status == 200
    await begun_again(scene)
    assert await scene.read("/file") == b"content"
    await sleep(60)
    assert await scene.is_healthy()


@scenario(1, DFS_DEAD_AFTER="10")
async def test_while_it_waits_it_says_so_and_refuses_everything_else(scene: Scene) -> None:
    await sleep(_COPIED_S)
    (away,) = scene.datanodes
    scene.kill(away)
    scene.restart_on()
    await sleep(30)
    assert (await metadata(scene)).state == "waiting"
    assert "no datanode has connected" in (await metadata(scene)).detail
    for method, path in (("GET", "/fs/"), ("PUT", "/fs/x"), ("GET", "/healthz"), ("GET", "/cluster/df")):
        answer = await scene.call(method, path, b"x" if method == "PUT" else b"")
        assert (answer.status, answer.error) == (503, "EUNAVAILABLE")
    assert (await scene.call("GET", "/healthz?ready")).status == 200  # or swarm would not let datanodes find it
    assert (await scene.call("POST", "/cluster/restore")).error == "EINVAL"
    away.start()
    await begun_again(scene)
    assert (await scene.call("POST", "/cluster/restore")).error == "EINVAL"


@scenario(2, DFS_DEAD_AFTER="10")
async def test_an_operator_names_the_datanode(scene: Scene) -> None:
    await scene.write("/file", b"content")
    await sleep(_COPIED_S)
    here, away = scene.datanodes
    scene.kill(away)  # it is named by the newest copy, and so waited for
    scene.restart_on()
    await sleep(30)
    assert "lists 2 datanodes" in (await metadata(scene)).detail
    assert (await scene.call("POST", "/cluster/restore?from=http://10.0.2.77:9")).error == "EINVAL"
    answer = await scene.call("POST", f"/cluster/restore?from=http://{here.process.ip}:8180")
    assert answer.status == 200, answer
    await begun_again(scene)
    assert await scene.read("/file") == b"content"


@scenario()
async def test_files_are_read_behind_a_start_without_room_for_any_commit(scene: Scene) -> None:
    await scene.write("/file", bytes(100_000))
    await sleep(_COPIED_S)
    scene.kill(scene.namenode)
    with patch.object(Committer, "commit", side_effect=NoSpace("the namenode's disk is full")):
        scene.namenode.start()
        await begun_again(scene)
        assert await scene.read("/file") == bytes(100_000)
