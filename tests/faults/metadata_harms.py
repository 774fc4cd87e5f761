"""The namenode's folder is lost, old or damaged, and copies of it are: while others are whole, nothing is missed.

What was acknowledged in the last seconds is on the namenode's disk alone, so that whoever takes its folder away lets it
end in order, or waits until it is copied. A folder that is only damaged has to give back all, whatever ended the
namenode. An operator's part is done as docs/backup.md says.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

from tests.cluster.harness.real_cluster import Server, wait_until
from tests.faults.stage import HEAL_S, Stage, store, volume
from tests.faults.volume_harms import damage


def older_folder(stage: Stage, _: Server) -> None:
    """As from a backup that was made while the namenode was stopped, or ran."""
    namenode = stage.cluster.namenode
    how = stage.random.choice(["stopped", "running"])
    stage.say(f"put an older copy of the namenode's folder back, made while it was {how}")
    older = stage.cluster.folder / "older-folder"
    if how == "stopped":
        assert namenode.stop() == 0
    _copy(store(namenode), older)
    if how == "stopped":
        namenode.start()
    stage.wait_alive()
    stage.wait(6)

    def put_back() -> None:
        shutil.rmtree(store(namenode))
        shutil.move(older, store(namenode))

    _exchange(stage, put_back)
    namenode.start()
    stage.release()


def _copy(source: Path, target: Path) -> None:
    """As `cp -r` does, beside a process that makes and deletes files there."""
    try:
        shutil.copytree(source, target)
    except shutil.Error as error:
        assert all("No such file" in why for _, _, why in error.args[0]), error


def lost_folder(stage: Stage, server: Server) -> None:
    """While a datanode is away, hangs or has damaged copies, or all is well."""
    state = stage.random.choice(["is there", "is away", "hangs", "has damaged copies"])
    stage.say(f"lose the namenode's folder while {server.name} {state}")
    stage.wait_copied()
    if state == "is away":
        server.kill()
        stage.wait(4)
    _exchange(stage, lambda: shutil.rmtree(store(stage.cluster.namenode)))
    if state == "hangs":
        server.pause()
    elif state == "has damaged copies":
        for path in sorted((volume(server) / "metadata").iterdir()):
            damage(path, stage.random)
    stage.cluster.namenode.start()
    if state in ("is away", "hangs"):
        stage.wait(20)
    if state == "is away":
        server.start()
    elif state == "hangs":
        server.resume()
    stage.release()


def too_few_datanodes(stage: Stage, server: Server) -> None:
    """An emptied namenode meets one of them first: another namenode may be serving the others."""
    stage.say(f"lose the namenode's folder while {server.name} alone is there")
    stage.wait_copied()
    _exchange(stage, lambda: shutil.rmtree(store(stage.cluster.namenode)))
    others = [datanode for datanode in stage.cluster.datanodes if datanode is not server]
    for other in others:
        other.kill()
    stage.cluster.namenode.start()

    def waits() -> bool:
        if stage.cluster.alive() < 0:
            return False
        found = stage.metadata()
        assert found.state == "waiting", "it was opened with one datanode of three"
        return "start " in found.detail and "dfs restore" in found.detail

    wait_until(waits, "it says which ones to start", HEAL_S)
    stage.wait(15)
    waits()
    for other in others:
        other.start()
    stage.release()


def _exchange(stage: Stage, exchange: Callable[[], object]) -> None:
    """End the namenode when all that was acknowledged is on the datanodes, and do something to its folder."""
    namenode = stage.cluster.namenode
    in_order = stage.random.choice([True, False])
    with nullcontext() if in_order else stage.at_rest():
        if in_order:
            assert namenode.stop() == 0
        else:
            stage.wait_copied()
            namenode.kill()
        exchange()


def damaged_store(stage: Stage, _: Server) -> None:
    """What lies in the namenode's folder is damaged while it is down: one of its files, and not what is kept beside."""
    namenode = stage.cluster.namenode
    how = stage.random.choice(["kill", "terminate"])
    if how == "kill":
        namenode.kill()
    else:
        assert namenode.stop() == 0
    # After a kill, the log may have the only copy of the last commits.
    name, harm = stage.random.choice(["data.mdb", "data.mdb", "store.json", *["log"] * (how == "terminate")]), ""
    if name == "data.mdb":
        harm = _damage_store(stage, store(namenode) / name)
    elif name == "store.json":
        harm = damage(store(namenode) / name, stage.random)
    else:
        for path in sorted((store(namenode) / name).glob("*")):
            harm += " " + damage(path, stage.random)
    stage.say(f"{how} the namenode and damage its {name}: {harm}")
    stage.wait(1)
    namenode.start()
    stage.release()


def _damage_store(stage: Stage, path: Path) -> str:
    data = bytearray(path.read_bytes())
    harm = stage.random.choice(["one bit", "bits", "zeros", "cut off", "emptied", "deleted"])
    at = stage.random.randrange(len(data))
    if harm in ("one bit", "bits"):
        for _ in range(1 if harm == "one bit" else len(data) // 1000):
            data[stage.random.randrange(len(data))] ^= 1 << stage.random.randrange(8)
    elif harm == "zeros":
        data[at : at + 200_000] = bytes(len(data[at : at + 200_000]))
    else:
        del data[at if harm == "cut off" else 0 :]
    if harm == "deleted":
        path.unlink()
    else:
        path.write_bytes(data)
    return harm


def damaged_while_open(stage: Stage, _: Server) -> None:
    """The store's file is damaged under the running namenode. Where that ends it, it is started again."""
    namenode = stage.cluster.namenode
    path = store(namenode) / "data.mdb"
    pages = path.stat().st_size // 4096
    harm = stage.random.choice(["zeros", "cut off", "bits"])
    stage.say(f"damage the store of the running namenode: {harm}")

    def verdicts() -> int:
        """Damage may hit only bytes that nothing uses. The clients' checks show whether the store was right."""
        found_right = namenode.log.read_text().count("the metadata passed its check")
        return found_right + len(list(store(namenode).glob("damaged-*")))

    before = verdicts()
    if harm == "cut off":
        os.truncate(path, stage.random.randrange(pages) * 4096)
    else:
        with path.open("r+b") as file:
            for page in stage.random.sample(range(pages), max(1, pages // 4)):
                file.seek(page * 4096)
                old = file.read(4096)
                file.seek(page * 4096)
                changed = bytearray(old)
                changed[stage.random.randrange(len(old))] ^= 1 << stage.random.randrange(8)
                file.write(bytes(4096) if harm == "zeros" else changed)

    def found() -> bool:
        if not namenode.running():
            namenode.start()
        return verdicts() > before

    wait_until(found, "it is noticed, and the store is checked", HEAL_S)
    stage.release()
