"""What programs see through a mount that loses its namenode for a while."""

from __future__ import annotations

from asyncio import gather, sleep

from tests.simulation.clients import Missing, MountFiles
from tests.simulation.cluster import Mount
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene


@scenario(2)
async def test_two_programs_open_a_name_that_went_while_their_mount_was_cut_off(scene: Scene) -> None:
    """The first attempt of one is not taken for the second attempt of the other."""
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    files = MountFiles(scene.world, mount)
    await scene.write("/old", b"content")
    assert await files.get("old") == b"content"
    scene.cluster.cut_off(mount)
    await sleep(2)
    assert (await scene.call("POST", "/fs/old?op=rename&to=/new")).status < 300
    reading = gather(files.get("old"), files.get("old"), return_exceptions=True)
    await sleep(8)
    scene.world.network.mend()
    assert [type(one) for one in await reading] == [Missing, Missing]
