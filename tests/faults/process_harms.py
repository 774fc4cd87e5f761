"""Processes that end or hang, networks that are cut, disks that are full. All of it passes."""

from __future__ import annotations

from collections.abc import Callable

from tests.cluster.harness.real_cluster import Server
from tests.faults.stage import Stage


def kill(stage: Stage, server: Server) -> None:
    stage.say(f"kill {server.name}")
    server.kill()
    stage.wait(3)
    server.start()


def terminate(stage: Stage, server: Server) -> None:
    stage.say(f"terminate {server.name}")
    assert server.stop() == 0
    stage.wait(2)
    server.start()


def pause(stage: Stage, server: Server) -> None:
    stage.say(f"pause {server.name}")
    server.pause()
    try:
        stage.wait(8)
    finally:
        server.resume()


def cut_off(stage: Stage, server: Server) -> None:
    assert stage.means.cut is not None
    stage.say(f"cut {server.name} off")
    heal = stage.means.cut(server)
    try:
        stage.wait(8)
    finally:
        heal()


def of_namenode(harm: Callable[[Stage, Server], None]) -> Callable[[Stage, Server], None]:
    """The same, done to the namenode."""

    def done(stage: Stage, _: Server) -> None:
        harm(stage, stage.cluster.namenode)

    done.__name__ = f"{harm.__name__}_namenode"
    return done


def fill(stage: Stage, server: Server) -> None:
    """One disk: the others take the writes."""
    _fill(stage, [server])


def fill_all(stage: Stage, _: Server) -> None:
    """All disks: nothing more can be written."""
    _fill(stage, stage.cluster.datanodes)


def fill_namenode(stage: Stage, _: Server) -> None:
    """To the last page: names cannot be changed either."""
    _fill(stage, [stage.cluster.namenode], left_bytes=64 << 10)


def _fill(stage: Stage, servers: list[Server], left_bytes: int = 8 << 20) -> None:
    disks = [disk for disk in stage.means.disks if disk.server in servers]
    stage.say(f"fill the disks of {', '.join(disk.server.name for disk in disks)}")
    try:
        for disk in disks:
            disk.fill(left_bytes)
        stage.wait(8)
    finally:
        for disk in disks:
            disk.free()


def pause_mount(stage: Stage, _: Server) -> None:
    assert stage.means.mount is not None
    stage.say("pause the mount")
    stage.means.mount.pause()
    try:
        stage.wait(8)
    finally:
        stage.means.mount.resume()


def kill_mount(stage: Stage, _: Server) -> None:
    """What was synced is there; of what was being written, a beginning."""
    mount = stage.means.mount
    assert mount is not None and mount.process is not None
    stage.say("kill the mount")
    mount.process.kill()
    with stage.at_rest():  # who worked on it has an error now; while nothing is mounted, its folder is an ordinary one
        mount.kill()
        mount.start()
