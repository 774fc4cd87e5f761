"""The namenode's store is damaged while it is down: nothing of that is served or copied, and all is restored."""

from __future__ import annotations

import asyncio
import errno
import shutil
from asyncio import sleep
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.namenode.recovery.startup import verifier
from dfslib.namenode.replication.log.local import LocalLog
from dfslib.namenode.store.checker import Checker
from dfslib.namenode.store.store_check import Verdict
from tests.cluster.harness.store_harms import HARMS, Harm, hide_last_entries, lower_the_newer, raise_the_older
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene

pytestmark = pytest.mark.slow

_FILES = {f"/d{number % 5}/f{number}": b"content of %d " % number * (number + 1) for number in range(40)}


async def write_files(scene: Scene) -> dict[str, bytes]:
    for path, data in _FILES.items():
        await scene.write(path, data)
    return dict(_FILES)


def harm_store(namenode: Server, harm: Harm) -> bytes:
    """Of one that is down. What it is then."""
    namenode.disk.may_end_readers = True
    path = namenode.folder / "db" / "data.mdb"
    data = bytearray(path.read_bytes())
    harm(data)
    path.write_bytes(data)
    return bytes(data)


def aside(scene: Scene) -> list[Path]:
    return sorted((scene.namenode.folder / "db").glob("damaged-*"))


def checkpoints(scene: Scene) -> dict[str, bytes]:
    """On datanodes."""
    found = [path for one in scene.datanodes for path in one.folder.glob("metadata/checkpoint-*")]
    return {str(path.relative_to(scene.world.folder)): path.read_bytes() for path in found}


async def require_open(scene: Scene, files: dict[str, bytes]) -> None:
    await scene.until(scene.all_alive, "the metadata is open")
    for path, data in files.items():
        assert await scene.read(path) == data, path


async def damage_again_and_again(scene: Scene, *, is_stopped: bool) -> None:
    files = await write_files(scene)
    for number, (name, harm) in enumerate(HARMS.items(), 1):
        await sleep(12)
        if is_stopped:
            await scene.stop(scene.namenode)
        else:
            scene.kill(scene.namenode)
        copies = checkpoints(scene)
        damaged = harm_store(scene.namenode, harm)
        scene.namenode.start()
        await require_open(scene, files)
        assert damaged in [(path / "data.mdb").read_bytes() for path in aside(scene)], name
        assert len(aside(scene)) == number
        assert "moved to damaged-" in (await scene.status()).metadata.damage
        assert checkpoints(scene).items() >= copies.items()
        files[f"/after/{name.replace(' ', '-')}"] = b"after"
        await scene.write(f"/after/{name.replace(' ', '-')}", b"after")
    await scene.stop(scene.namenode)
    scene.namenode.start()
    await require_open(scene, files)
    assert len(aside(scene)) == len(HARMS)
    assert await scene.is_healthy()


@scenario(2)
async def test_damaged_after_it_was_stopped(scene: Scene) -> None:
    await damage_again_and_again(scene, is_stopped=True)


@scenario(2)
async def test_damaged_after_it_was_killed(scene: Scene) -> None:
    await damage_again_and_again(scene, is_stopped=False)


async def change(scene: Scene, files: dict[str, bytes], number: int) -> None:
    """Several things, which no datanode is told."""
    for one in range(10):
        files[f"/new{number}/{one}"] = b"%d" % one * 5000
        await scene.write(f"/new{number}/{one}", files[f"/new{number}/{one}"])
    assert (await scene.call("DELETE", f"/fs/d0/f{5 * number}")).status == 204
    del files[f"/d0/f{5 * number}"]
    renamed = f"/d1/f{5 * number + 1}"
    assert (await scene.call("POST", f"/fs{renamed}?op=rename&to=/renamed{number}")).status == 200
    files[f"/renamed{number}"] = files.pop(renamed)


async def require_archived(scene: Scene) -> None:
    await sleep(15)
    metadata = (await scene.status()).metadata
    assert metadata.copied == metadata.logged


async def require_restored(scene: Scene, files: dict[str, bytes], number: int, *, is_replayed: bool) -> None:
    """`is_replayed`: the log may repair the store, which is then not quarantined."""
    scene.namenode.set("DFS_CHECKPOINT_EVERY", "5")
    scene.namenode.start()
    await require_open(scene, files)
    for path in (f"/d0/f{5 * number}", f"/d1/f{5 * number + 1}"):
        assert (await scene.call("GET", f"/fs{path}")).status == 404
    assert len(aside(scene)) in ((number, number + 1) if is_replayed else (number + 1,))
    await require_archived(scene)


@scenario(2, DFS_LOG_COPIES="0")
async def test_what_was_acknowledged_since_the_last_copy_is_not_lost(scene: Scene) -> None:
    files = await write_files(scene)
    await sleep(12)
    for number, harm in enumerate(("flip", "zero the metas", "empty", "go back one commit")):
        scene.namenode.set("DFS_CHECKPOINT_EVERY", "3600")
        await scene.stop(scene.namenode)
        scene.namenode.start()
        await require_open(scene, files)
        await change(scene, files, number)
        scene.kill(scene.namenode)
        harm_store(scene.namenode, HARMS[harm])
        await require_restored(scene, files, number, is_replayed=harm == "go back one commit")


async def lose_what_was_never_copied(scene: Scene, harm: str) -> None:
    files = await write_files(scene)
    await change(scene, files, 0)
    scene.kill(scene.namenode)
    harm_store(scene.namenode, HARMS[harm])
    await require_restored(scene, files, 0, is_replayed=harm == "go back one commit")


@scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="0")
async def test_bits_flip_before_the_first_copy(scene: Scene) -> None:
    await lose_what_was_never_copied(scene, "flip")


@scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="0")
async def test_the_beginning_is_gone_before_the_first_copy(scene: Scene) -> None:
    await lose_what_was_never_copied(scene, "zero the metas")


@scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="0")
async def test_all_is_gone_before_the_first_copy(scene: Scene) -> None:
    await lose_what_was_never_copied(scene, "empty")


@scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="0")
async def test_the_last_commit_is_gone_before_the_first_copy(scene: Scene) -> None:
    await lose_what_was_never_copied(scene, "go back one commit")


@scenario(2)
async def test_damaged_again_before_what_was_restored_is_copied(scene: Scene) -> None:
    files = await write_files(scene)
    await sleep(12)
    scene.namenode.set("DFS_CHECKPOINT_EVERY", "3600")  # from now on nothing more is copied
    for number, harm in enumerate(("change names", "zero the metas", "cut in half"), 1):
        scene.kill(scene.namenode)
        harm_store(scene.namenode, HARMS[harm])
        scene.namenode.start()
        await require_open(scene, files)
        assert len(aside(scene)) == number
        files[f"/between/{number}"] = b"%d" % number * 3000
        await scene.write(f"/between/{number}", files[f"/between/{number}"])
    scene.kill(scene.namenode)
    scene.namenode.start()  # killed once more, and damaged after that: the folder is of a later process
    await require_open(scene, files)
    files["/last"] = b"last"
    await scene.write("/last", b"last")
    scene.kill(scene.namenode)
    harm_store(scene.namenode, HARMS["empty"])
    scene.namenode.set("DFS_CHECKPOINT_EVERY", "5")
    scene.namenode.start()
    await require_open(scene, files)
    await require_archived(scene)


@scenario(2)
async def test_meta_pages_that_have_changed_their_order(scene: Scene) -> None:
    """By one bit LMDB goes on from its commit before the last, and the two numbers still follow one another. Where the
    newer one was lowered, the store is right in itself: the log or the datanodes know that it is not the newest."""
    files = await write_files(scene)
    for harm in (raise_the_older, lower_the_newer):
        for number in range(3):
            await sleep(12)  # each is a commit of LMDB's
            files[path := f"/{harm.__name__}{number}"] = b""
            await scene.write(path, b"")
        await scene.stop(scene.namenode)
        harm_store(scene.namenode, harm)
        scene.namenode.start()
        await require_open(scene, files)


@scenario(2)
async def test_a_store_that_has_gone_back_is_not_served_on_the_word_of_a_datanode_that_is_behind(scene: Scene) -> None:
    files = await write_files(scene)
    behind, ahead = scene.datanodes
    await sleep(12)
    scene.kill(behind)
    assert (await scene.call("POST", "/fs/last?op=touch")).status == 201
    files["/last"] = b""
    await scene.stop(scene.namenode)
    scene.kill(ahead)
    harm_store(scene.namenode, lower_the_newer)
    shutil.rmtree(scene.namenode.folder / "db" / "log")
    behind.start()
    scene.namenode.start()
    await sleep(20)
    assert (await scene.call("GET", "/fs/last")).status == 503
    ahead.start()
    await require_open(scene, files)


@scenario(namenodes=3)
async def test_a_member_whose_meta_pages_have_changed_their_order_leads_with_all_commits(scene: Scene) -> None:
    files = await write_files(scene)
    for harm in (raise_the_older, lower_the_newer):
        for number, member in enumerate(scene.cluster.namenodes, 1):
            files[path := f"/{harm.__name__}{number}"] = b""
            await scene.write(path, b"")
            await sleep(3)
            await scene.stop(member)
            harm_store(member, harm)
            member.start()
            await sleep(5)
            assert (await scene.call("POST", f"/cluster/namenodes/transfer?namenode={number}")).status == 204
            await require_open(scene, files)


def replace_in_store(member: Server, old: bytes, new: bytes) -> None:
    """Change bytes of the store in place, so that a running member sees them."""
    with (member.folder / "db" / "data.mdb").open("r+b") as store:
        changed = store.read().replace(old, new)
        store.seek(0)
        store.write(changed)


async def lead_with_damage_behind_a_check(scene: Scene, text: bytes) -> None:
    """The member was right at its start, which may be months ago. `text`: in the records that are damaged since."""
    files = await write_files(scene)
    member = next(one for one in scene.cluster.namenodes[1:] if not one.leads)
    await scene.stop(member)
    (member.folder / "db" / "crash.txt").write_text("Fatal Python error: Bus error\n")
    member.start()
    await sleep(5)
    replace_in_store(member, text, b"?" + text[1:])
    await scene.call("POST", f"/cluster/namenodes/transfer?namenode={scene.cluster.namenodes.index(member) + 1}")
    await sleep(10)
    assert list((member.folder / "db").glob("damaged-*"))
    await require_open(scene, files)


@scenario(namenodes=3)
async def test_a_member_that_was_right_at_its_start_begins_anew_for_damaged_datanodes(scene: Scene) -> None:
    await lead_with_damage_behind_a_check(scene, b"//10.0.2.")


@scenario(namenodes=3)
async def test_a_member_that_was_right_at_its_start_begins_anew_for_a_damaged_session(scene: Scene) -> None:
    await (mount := Mount(scene.world, 0, completes=False)).start()
    await lead_with_damage_behind_a_check(scene, mount.name.encode())


@scenario(namenodes=3)
async def test_a_member_restarts_when_it_meets_the_same_damage_twice(scene: Scene) -> None:
    """The first damage is gone when the member checks its store, so the check clears that very record."""
    files = await write_files(scene)
    member = next(one for one in scene.cluster.namenodes[1:] if not one.leads)
    transfer = f"/cluster/namenodes/transfer?namenode={scene.cluster.namenodes.index(member) + 1}"
    intact, damaged = b"//10.0.2.", b"?/10.0.2."
    await sleep(5)

    replace_in_store(member, intact, damaged)
    starts = member.starts
    member.process.on_death.append(lambda: replace_in_store(member, damaged, intact))
    await scene.call("POST", transfer)
    await sleep(10)
    assert member.starts > starts
    assert not list((member.folder / "db").glob("damaged-*"))
    assert not member.leads

    replace_in_store(member, intact, damaged)
    await scene.call("POST", transfer)
    await sleep(10)
    assert list((member.folder / "db").glob("damaged-*"))
    await require_open(scene, files)


@scenario(2)
async def test_a_store_that_cannot_be_opened_behind_its_check_ends_the_process(scene: Scene) -> None:
    """A second attempt would serve it without the folder's lock."""
    files = await write_files(scene)
    await sleep(12)
    await scene.stop(scene.namenode)
    (scene.namenode.folder / "db" / "crash.txt").write_text("Fatal Python error: Bus error\n")
    with patch.object(LocalLog, "open", side_effect=OSError(errno.EIO, "the disk fails")):
        scene.namenode.start()
        ended = asyncio.Event()
        scene.namenode.process.on_death.append(ended.set)
        await asyncio.wait_for(ended.wait(), 30)
    await require_open(scene, files)


async def write_over_hidden_entries(scene: Scene, below: str) -> None:
    """In a large store, which is served while it is checked. `below`: the file in each entry, if it is a directory."""
    files = {f"/{number:0100}{below}": b"%d" % number for number in range(100)}
    for path, data in files.items():
        await scene.write(path, data)
    await sleep(12)
    await scene.stop(scene.namenode)
    harm_store(scene.namenode, hide_last_entries)
    check, is_written = Checker.check, asyncio.Event()

    async def check_late(*given: Any, whole: bool = True, **named: Any) -> Verdict:
        if whole:
            await is_written.wait()
        return await check(*given, whole=whole, **named)

    with patch.object(verifier, "SMALL_BYTES", 0), patch.object(Checker, "check", check_late):
        scene.namenode.start()
        await require_open(scene, {})
        tops = {path: path.removesuffix(below) for path in files}
        hidden, *_ = [path for path, top in tops.items() if (await scene.call("HEAD", f"/fs{top}")).status == 404]
        later = {hidden: b"over it", "/later": b"later"}
        for path, data in later.items():
            await scene.write(path, data)
        await sleep(3)  # their bytes go to datanodes
        is_written.set()
        await sleep(60)
    assert aside(scene)
    await require_open(scene, files | later)
    (found,) = (await scene.call("GET", "/fs/lost+found/")).json()["entries"]
    assert await scene.read(f"/lost+found/{found['name']}{below}") == files[hidden]
    assert await scene.is_healthy()


@scenario(2)
async def test_what_was_acknowledged_over_a_hidden_file_is_kept(scene: Scene) -> None:
    await write_over_hidden_entries(scene, "")


@scenario(2)
async def test_what_was_acknowledged_over_a_hidden_directory_is_kept(scene: Scene) -> None:
    await write_over_hidden_entries(scene, "/file")
