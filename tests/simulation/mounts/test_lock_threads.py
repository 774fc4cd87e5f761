"""Threads of a process are one holder: whatever they do at once, it has what they were told, and no more."""

from __future__ import annotations

from asyncio import gather, sleep, wait
from random import Random
from typing import NamedTuple

from dfslib.errors import WouldBlock
from dfslib.vfs.filesystem import LockKind
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_locks import READ, UNLOCK, WRITE, Program, programs

BYTES = 8
ROUNDS = 60
ROUNDS_PER_NAMENODE = 6


class Outcome(NamedTuple):
    kind: LockKind
    places: set[int]
    has_succeeded: bool


async def any_call(program: Program, chance: Random, step_s: float, *, may_wait: bool) -> Outcome:
    """`step_s`: about the time that a message takes."""
    await sleep(chance.choice((0, chance.uniform(0, 4 * step_s))))
    kind = chance.choice((READ, WRITE, WRITE, UNLOCK))
    start, end = sorted(chance.choices(range(BYTES), k=2))
    call = program.lock(kind, start, end, waits=may_wait and chance.random() < 0.6)
    if chance.random() < 0.4:
        await sleep(chance.uniform(0, 2 * step_s))
        call.cancel()
    await wait([call])
    assert call.cancelled() or isinstance(call.exception(), WouldBlock | None), call
    return Outcome(kind, set(range(start, end + 1)), not call.cancelled() and call.exception() is None)


async def play_round(one: Program, other: Program, chance: Random, step_s: float) -> list[Outcome]:
    """What the threads of `one` have done; `other` holds nothing in the end."""
    await any_call(other, chance, step_s, may_wait=False)
    threads = gather(*(any_call(one, chance, step_s, may_wait=True) for _ in range(chance.randint(2, 5))))
    await any_call(other, chance, step_s, may_wait=False)
    await other.lock(UNLOCK, 0, BYTES)
    await sleep(1)
    assert threads.done(), "a call hangs"
    return threads.result()


async def probe(other: Program) -> dict[int, LockKind]:
    """The bytes that are locked against it, and how."""
    locked = {}
    for place in range(BYTES):
        for wanted, in_the_way in (WRITE, READ), (READ, WRITE):
            try:
                await other.lock(wanted, place, place)
            except WouldBlock:
                locked[place] = in_the_way
    await other.lock(UNLOCK, 0, BYTES)
    return locked


def check(before: set[int], outcomes: list[Outcome], after: set[int]) -> None:
    locks = [outcome for outcome in outcomes if outcome.kind is not UNLOCK]
    unlocks = [outcome for outcome in outcomes if outcome.kind is UNLOCK]
    granted = {place for lock in locks if lock.has_succeeded for place in lock.places}
    given_up = {place for unlock in unlocks if unlock.has_succeeded for place in unlock.places}
    perhaps_given_up = {place for unlock in unlocks for place in unlock.places}
    assert (before | granted) - perhaps_given_up <= after, f"a lock is missing: {before} {outcomes} {after}"
    assert after <= (before - given_up) | granted, f"a lock stays: {before} {outcomes} {after}"


@scenario(1)
async def test_threads_that_lock_unlock_and_are_interrupted_at_random_hold_what_they_were_told(scene: Scene) -> None:
    one, other = await programs(scene)
    chance = Random(scene.world.chance.getrandbits(32))
    locked: dict[int, LockKind] = {}
    for number in range(1, ROUNDS + 1):
        outcomes = await play_round(one, other, chance, scene.world.network.delay_s)
        before, locked = locked, await probe(other)
        check(set(before), outcomes, set(locked))
        if number % ROUNDS_PER_NAMENODE == 0:
            scene.kill(scene.namenode)
            scene.namenode.start()
            await sleep(5)
            assert await probe(other) == locked, f"other locks were claimed than {locked}: {outcomes}"
        if chance.random() < 0.5:
            await one.lock(UNLOCK, 0, BYTES)
            locked = {}
