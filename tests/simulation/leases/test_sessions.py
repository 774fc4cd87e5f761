"""How long mounts keep what they hold, and what becomes of it."""

from __future__ import annotations

from asyncio import create_task, sleep

import msgspec

from dfslib.model import ROOT, InodeId
from dfslib.namenode.sessions.table import RECOVERY_S
from dfslib.wire import session as wire
from tests.cluster.api.test_sessions import Client, file
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene


@scenario(1, DFS_SESSION_GRACE="20", DFS_GARBAGE_DELAY="5")
async def test_what_a_session_held_goes_after_its_grace(scene: Scene) -> None:
    a, b = (Client(scene.world.namenodes[0]) for _ in range(2))
    scene.world.users += [a, b]
    lock = wire.SetLock(await hold_something(a), 1, 1, 0, 100)
    await a.close()
    await sleep(18)
    await b.connect()
    assert await b(lock) == "EAGAIN"
    assert isinstance(await a.connect(), wire.Welcome), "it is in time"
    assert (await a.attributes(wire.GetAttr(lock.ino))).attr.size == 4
    await a.close()
    left_s = scene.world.loop.time()
    assert isinstance(await b(msgspec.structs.replace(lock, wait=True)), wire.Done)
    assert 19 < scene.world.loop.time() - left_s < 23
    refused = await a.connect()
    assert isinstance(refused, wire.Failure)
    assert refused.error == "ESTALE"
    await sleep(10)
    space = (await scene.call("GET", "/cluster/df")).json()
    assert (space["bytes"], space["files"]) == (0, 0)
    assert await scene.is_healthy()


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_session_that_comes_back_and_says_nothing_does_not_keep_all_from_locking(scene: Scene) -> None:
    silent, other = (Client(scene.world.namenodes[0]) for _ in range(2))
    scene.world.users += [silent, other]
    await silent.connect()
    await silent.close()
    await scene.stop(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_alive, "the namenode is back")
    assert isinstance(await silent.connect(), wire.Welcome)
    listening = create_task(_listen(silent))
    await sleep(RECOVERY_S + 10)
    await hold_something(other)
    await listening


async def _listen(client: Client) -> None:
    """So that pings are answered; until the connection ends."""
    async for _ in client.socket:
        pass


async def hold_something(client: Client) -> InodeId:
    """A file without a name, which is open, locked, and to have more blocks."""
    await client.connect()
    ino = (await client.attributes(file(b"f", open=True))).attr.ino
    await client(wire.Write(ino, [wire.Piece(0, b"kept")]))
    await client(wire.Unlink(ROOT, b"f"))
    assert isinstance(await client(wire.SetLock(ino, 1, 1, 0, 100)), wire.Done)
    assert isinstance(await client(wire.Allocate(ino, 2)), wire.BlockGrants)
    return ino
