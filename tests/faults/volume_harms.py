"""What a datanode stores is lost, damaged, old, or there twice. One datanode at a time, while all others have all."""

from __future__ import annotations

import json
import random
import shutil
from pathlib import Path

import requests

from tests.cluster.harness.leave import leaves
from tests.cluster.harness.real_cluster import Server, free_ports, wait_until
from tests.deadline import DEADLINE_S
from tests.faults.stage import HEAL_S, Stage, volume


def wipe(stage: Stage, server: Server) -> None:
    stage.wait_healthy()
    stage.say(f"wipe {server.name}")
    server.kill()
    shutil.rmtree(volume(server))
    stage.wait(2)
    server.start()


def corrupt(stage: Stage, server: Server) -> None:
    """Some block files."""
    stage.wait_healthy()
    files = sorted((volume(server) / "blocks").glob("*/*"))
    chosen = stage.random.sample(files, min(len(files), 5))
    stage.say(f"corrupt {len(chosen)} blocks of {server.name}")
    for path in chosen:
        try:
            damage(path, stage.random)
        except FileNotFoundError:
            continue  # deleted meanwhile
    stage.wait(1)
    _read_all(server)


def damage(path: Path, chance: random.Random) -> str:
    """Some harm to a file; which one. Raises FileNotFoundError."""
    how = chance.choice(["flip", "truncate", "zeros", "delete"])
    if how == "delete":
        path.unlink()
        return how
    size = path.stat().st_size
    at = chance.randrange(max(1, size))
    with path.open("r+b") as file:
        file.seek(at)
        if how == "truncate":
            file.truncate(at)
        elif how == "zeros":
            file.write(bytes(min(4096, size - at)))
        elif old := file.read(1):
            file.seek(at)
            file.write(bytes([old[0] ^ 1 << chance.randrange(8)]))
    return how


def _read_all(server: Server) -> None:
    """Its restart makes it look at what it has; the scrubber and readers find the rest."""
    for path in sorted((volume(server) / "blocks").glob("*/*")):
        try:
            requests.get(f"{server.url}/blocks/{path.name}", headers=leaves(server), timeout=30)
        except requests.RequestException:
            return


def older_volume(stage: Stage, server: Server) -> None:
    """As from a backup, or a snapshot of a virtual machine."""
    stage.wait_healthy()
    stage.say(f"put an older copy of the volume of {server.name} back")
    older = stage.cluster.folder / "older-volume"
    assert server.stop() == 0
    shutil.copytree(volume(server), older)
    server.start()
    stage.wait_alive()
    stage.wait(4)
    stage.wait_healthy()
    stage.random.choice([server.kill, server.stop])()
    shutil.rmtree(volume(server))
    shutil.move(older, volume(server))
    server.start()
    wait_until(lambda: stage.all_alive() or not server.running(), "it is admitted or refused", HEAL_S)
    if not server.running():  # started as often as what it replaces: it could be a clone, and a person has to say
        _require_refused(server, "dfs forget")
        stage.forget(json.loads((volume(server) / "identity.json").read_text())["node_id"])
        server.start()


def _require_refused(server: Server, *words: str) -> None:
    """It ends, and its last line says what to do."""
    assert server.process is not None
    assert server.process.wait(DEADLINE_S) == 1
    line = server.log.read_text().splitlines()[-1]
    assert all(word in line for word in words), line


def clone(stage: Stage, server: Server) -> None:
    """A second process with the same volume is refused, and says what to do; it is stopped."""
    stage.say(f"clone {server.name}")
    server.kill()
    second = _copy_of(stage, server, "clone")
    server.start()
    stage.wait_alive()
    second.start()
    try:
        _require_refused(second, server.url, "stop one of the two")
    finally:
        if second.running():
            second.kill()
        shutil.rmtree(volume(second))


def _copy_of(stage: Stage, server: Server, name: str) -> Server:
    """Not started; on the same host, with a copy of the volume as it is now."""
    root = stage.cluster.folder / name
    shutil.copytree(volume(server), root)
    (port,) = free_ports(1)
    made = Server(name, stage.cluster.folder, server.env | {"DFS_FS_ROOT": str(root), "DFS_PORT": str(port)})
    made.command_prefix = server.command_prefix
    made.log.unlink(missing_ok=True)  # of the last one
    return made


def move_volume(stage: Stage, server: Server) -> None:
    """To another process while the first one hangs: that one ends when it wakes up. Then the volume is moved back."""
    stage.say(f"move the volume of {server.name} away from it while it hangs")
    server.pause()
    try:
        second = _copy_of(stage, server, "moved")
        second.start()
        wait_until(lambda: "dfs.registration joined" in second.log.read_text(), "it is admitted", HEAL_S)
        stage.wait(4)
    finally:
        server.resume()
    _require_refused(server, second.url)
    assert second.stop() == 0
    shutil.rmtree(volume(server))
    shutil.move(volume(second), volume(server))
    server.start()
