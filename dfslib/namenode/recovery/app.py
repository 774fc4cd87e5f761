"""The routes of `/cluster/backup`: download the metadata as one file (GET), or restore an empty namenode (POST)."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import BinaryIO

from aiohttp import web

from dfslib.errors import DfsError, InvalidArgument
from dfslib.namenode.recovery.backup_files import PIECE_BYTES, PIECE_S, BackupFiles
from dfslib.namenode.recovery.restore.from_backup import Backup
from dfslib.namenode.recovery.startup.lifecycle import HOW_TO_GO_BACK, Recovery
from dfslib.namenode.store.checkpoint_format import Header
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.answers import answer_json
from dfslib.transfer.body import pieces
from dfslib.wire import messages, routes
from dfslib.wire.api import allowed
from dfslib.wire.messages import ClusterBody
from dfslib.wire.params import Params


class BackupRoutes:
    def __init__(
        self,
        files: BackupFiles,
        recovery: Recovery,
        describe: Callable[[], ClusterBody],
        tasks: Tasks,
        body_timeout_s: float,
    ) -> None:
        self._files = files
        self._recovery = recovery
        self._describe = describe
        self._tasks = tasks
        self._body_timeout_s = body_timeout_s

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.CLUSTER_BACKUP, self.give, allow_head=False),  # HEAD would have to build the file
            web.post(routes.CLUSTER_BACKUP, self.restore),
            web.post(routes.CLUSTER_BACKUP_CHECK, self.check),
        ]

    async def give(self, request: web.Request) -> web.StreamResponse:
        """Send a new backup. Nothing is sent until the whole file has been written and checked."""
        Params(request.rel_url.raw_query_string, allowed("GET", routes.CLUSTER_BACKUP))
        self._recovery.cluster.require_open()
        async with self._files.made() as made:
            about = _described(made.header, made.files, made.size)
            response = web.StreamResponse(
                headers={
                    "Content-Type": "application/octet-stream",
                    "Content-Length": str(made.size),
                    routes.HEADER_DIGEST: f"sha-256=:{base64.b64encode(made.sha256).decode()}:",
                    routes.HEADER_BACKUP: messages.encode_part(about).decode(),
                }
            )
            await response.prepare(request)
            await _send(made.file, response)
        await response.write_eof()
        return response

    async def check(self, request: web.Request) -> web.Response:
        """Validate an uploaded backup without restoring it, and report its contents and what a restore would lose."""
        Params(request.rel_url.raw_query_string, allowed("POST", routes.CLUSTER_BACKUP_CHECK))
        async with self._taken(request) as backup:
            newer = await self._recovery.lacking(backup.header)
            return answer_json(_described(backup.header, backup.files, backup.size, newer))

    async def restore(self, request: web.Request) -> web.Response:
        older = Params(request.rel_url.raw_query_string, allowed("POST", routes.CLUSTER_BACKUP)).flag("older")
        async with self._taken(request) as backup:
            newer = await self._recovery.lacking(backup.header)
            if newer and not older:
                raise InvalidArgument(f"{newer}; `older=true` restores the backup anyway")
            # The restore continues if the client disconnects, or the datanodes' archive would replace the half-filled
            # store.
            restoring = self._tasks.spawn(self._restored(backup), "restore from a backup")
            if (error := await _outcome(restoring)) is not None:
                raise error
        return answer_json(self._describe())

    @asynccontextmanager
    async def _taken(self, request: web.Request) -> AsyncIterator[Backup]:
        self._recovery.require_empty(HOW_TO_GO_BACK)
        async with self._files.taken(pieces(request, self._body_timeout_s)) as backup:
            yield backup

    async def _restored(self, backup: Backup) -> DfsError | None:
        """Restore from the backup, and return the error if that fails."""
        try:
            await self._recovery.restore_from(backup)
        except DfsError as error:
            return error
        return None


async def _outcome(restoring: asyncio.Task[DfsError | None]) -> DfsError | None:
    """Wait for a restore and return its error, if any.

    Cancellation takes effect only after the restore has ended, because the restore reads the uploaded file.
    """
    try:
        return await asyncio.shield(restoring)
    except asyncio.CancelledError:
        await asyncio.wait({restoring})
        raise


async def _send(file: BinaryIO, response: web.StreamResponse) -> None:
    while piece := await asyncio.to_thread(file.read, PIECE_BYTES):
        try:
            async with asyncio.timeout(PIECE_S):
                await response.write(piece)
        except TimeoutError as error:
            # The headers have been sent, so only a truncated body can signal the error.
            raise ConnectionAbortedError("the client reads the backup too slowly") from error


def _described(header: Header, files: int, size: int, newer: str = "") -> messages.BackupBody:
    return messages.BackupBody(header.cluster_id, header.epoch, header.last, header.time_ns / 1e9, files, size, newer)
