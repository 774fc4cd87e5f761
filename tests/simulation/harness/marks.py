"""What one namenode of a group has acknowledged, each of the others knows, or gives no answer.

The programs of workload.py wait at a leader that is cut off, so that nothing changes behind its back. This one waits
for nobody, and makes directories, which need no datanode.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from typing import Final

from tests.simulation.harness.clients import Broken, HttpFiles, Missing, Unknown
from tests.simulation.harness.cluster import World

_FIRST_CLIENT: Final = 20
_TRIES_S: Final = 0.5
_PAUSE_S: Final = 1.0


async def leave_marks(world: World, chance: random.Random, until_s: float) -> None:
    """Raises Broken."""
    clients = [HttpFiles(world, number, url, _TRIES_S) for number, url in enumerate(world.namenodes, _FIRST_CLIENT)]
    for number, maker in enumerate(itertools.cycle(clients)):
        if world.loop.time() >= until_s:
            return
        path = f"marks/{number}"
        try:
            await maker.ask("POST", path, "op=mkdir&parents=true")
        except Unknown:
            continue
        world.tell(f"{maker.name} makes {path} at {maker.namenode}")
        await asyncio.gather(*(_find(other, path) for other in clients if other is not maker))
        await asyncio.sleep(chance.random() * _PAUSE_S)


async def _find(client: HttpFiles, path: str) -> None:
    try:
        await client.get(path)
    except Missing:
        raise Broken(f"{client.namenode} knows nothing of {path}, which was acknowledged before") from None
    except Unknown:
        return
