"""The namenode's count of deferred bytes is never too low: what it has lost count of does not get to datanodes."""

from __future__ import annotations

from contextlib import suppress

from dfslib.errors import DfsError
from dfslib.namenode.blocks.deferral import Deferral, _count_bytes
from tests.simulation.harness.cluster import World


def watch_ledger(world: World) -> list[str]:
    """What is wrong with it, from now on: each time that a namenode looks whether there is something to bring."""
    wrong: list[str] = []
    run_once = Deferral.run_once

    async def checked(deferral: Deferral) -> None:
        with suppress(DfsError):  # its store has failed, or it leads no more
            if deferral._counted is not None and (size := deferral._engine.read(_count_bytes)) > deferral.size_bytes:
                wrong.append(f"the namenode counts {deferral.size_bytes} deferred bytes, and has {size}")
                world.tell(wrong[-1])
        await run_once(deferral)

    Deferral.run_once = checked  # type: ignore[method-assign,assignment]
    return wrong
