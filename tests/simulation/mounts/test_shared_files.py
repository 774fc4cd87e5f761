"""Share links to a file that a mount saves or deletes under an exclusive lease."""

from __future__ import annotations

from asyncio import sleep

from dfslib.model import ROOT
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.trials.own_directories import Program


async def shared_file(scene):
    """Return a mount, a directory on which it has the lease, and the URL of a link to `file` in that."""
    mount = Mount(scene.world, 4, completes=True)
    await mount.start()
    directory = (await scene.world.run(mount.process, mount.vfs.mkdir(caller(), ROOT, b"dir", 0o777))).ino
    program = Program(scene.world, mount, directory)
    await program.make(b"file", 1)
    link = (await scene.call("POST", "/cluster/shares?path=/dir/file")).json()["link"]
    await sleep(30)
    for number in range(10):
        await program.make(b"%d" % number, 1)
        await sleep(0.2)
    return mount, directory, f"/{link.lstrip('/')}"


@scenario(1)
async def test_a_link_waits_for_the_rest_of_a_save(scene):
    mount, directory, link = await shared_file(scene)
    await scene.world.run(mount.process, mount.vfs.rename(caller(), directory, b"file", directory, b"file~", 0))
    await sleep(1)
    await Program(scene.world, mount, directory).make(b"file", 1)
    assert (await scene.call("HEAD", link)).status == 200


@scenario(1)
async def test_a_link_ends_with_a_deletion_on_a_mount_whose_clock_is_behind(scene):
    mount, directory, link = await shared_file(scene)
    mount.process.wall_offset_ns = -10 * 10**9
    await Program(scene.world, mount, directory).replace(b"file", 1)
    await sleep(1)
    assert (await scene.call("HEAD", link)).status == 403
