"""Runs moves, with the steps of those that cross the border of a project (operations/by_path/crossing.py)."""

from __future__ import annotations

import logging
from contextlib import ExitStack, suppress
from random import Random

from msgspec.structs import replace

from dfslib.errors import DfsError
from dfslib.namenode.operations.by_path.changes import Move
from dfslib.namenode.operations.by_path.crossing import (
    Discard,
    MayBeWritten,
    Mounts,
    MovedAway,
    Stage,
    Staged,
    TooLarge,
    find_staged,
    has_detached_trees,
)
from dfslib.namenode.operations.context import INTERNAL, Context
from dfslib.namenode.operations.service import Service
from dfslib.runtime.logs import event
from dfslib.tree.operations.operation import Done
from dfslib.tree.operations.places import Named
from dfslib.tree.transactions.engine import MetadataReader

log = logging.getLogger("dfs.moves")


class Moves:
    def __init__(self, engine: MetadataReader, service: Service, mounts: Mounts, chance: Random) -> None:
        self._engine = engine
        self._service = service
        self._mounts = mounts
        self._chance = chance
        self._staging: set[Named] = set()
        self._moved = ExitStack()
        """Holds the `MovedAway` observers of finished moves until their sources are freed."""

    async def run(self, move: Move, context: Context) -> Done:
        move = replace(move, mounts=self._mounts)
        try:
            return await self._apply(move, context)
        except TooLarge as large:
            name = b".dfs-move-" + self._chance.randbytes(16).hex().encode()
            staged = Staged(large.source, Named(large.target_parent, name), large.entering)
        self._staging.add(staged.place)
        try:
            with self._service.observed_by(staged.watch), ExitStack() as guard:
                await self._stage(staged, context)
                guard.enter_context(self._service.observed_by(MovedAway(staged)))
                done = await self._apply(replace(move, staged=staged), context)
                self._moved.push(guard.pop_all())
                return done
        finally:
            self._staging.remove(staged.place)
            with suppress(DfsError):  # the periodic job tries again, and reports the error
                await self.discard_abandoned()

    async def _apply(self, move: Move, context: Context) -> Done:
        while True:
            try:
                return (await self._service.run(move, context)).done
            except MayBeWritten as refused:
                await self._mounts.require_closed(refused.files)

    async def _stage(self, staged: Staged, context: Context) -> None:
        """Complete the copy, unless another attempt of the same request has finished the move meanwhile."""
        try:
            while not staged.is_complete:
                await self._service.run(Stage(staged), INTERNAL)
                staged.advance()
        except DfsError:
            if self._service.remembered(context) is None:
                raise

    async def discard_abandoned(self) -> None:
        """Remove the copies of moves that have failed, also under an earlier namenode."""
        if not self._engine.read(has_detached_trees):
            self._moved.close()
        for place in self._engine.read(find_staged):
            if place not in self._staging:
                await self._service.run(Discard(place), INTERNAL)
                log.info(event("copy of an unfinished move removed", directory=place.parent))
