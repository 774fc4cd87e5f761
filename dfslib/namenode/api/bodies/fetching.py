"""Copies a file from an export into the cluster."""

from __future__ import annotations

from collections.abc import Sequence

from dfslib.model import Attr, FileType, InodeId, Origin, format_etag
from dfslib.namenode.blocks.receive import Receiver
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.exports.client import ExportedFiles
from dfslib.namenode.operations.by_path.exported import ExportPath
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.queries import FindWritable
from dfslib.namenode.operations.service import Service
from dfslib.namenode.quotas.room import Room
from dfslib.tree.attrs import AttrChange
from dfslib.tree.operations.contents import Put, not_a_file
from dfslib.tree.operations.operation import Done
from dfslib.tree.operations.places import ByPath


class Fetcher:
    def __init__(
        self, exported: ExportedFiles, service: Service, receiver: Receiver, writer: BlockWriter, room: Room
    ) -> None:
        self._room = room
        self._exported = exported
        self._service = service
        self._receiver = receiver
        self._writer = writer

    async def copy(
        self, source: ExportPath, attr: Attr, target: ByPath, parents: Sequence[bytes], context: Context, payer: str
    ) -> Done:
        """Copy an exported file to `target`, like operations.contents.Copy.

        Raises ConditionFailed if the source no longer matches `attr`. The transfer counts against `payer`'s share of
        the exporter's connections.
        """
        if attr.type is not FileType.FILE:
            raise not_a_file(attr)
        asking = Context(who=context.who)
        with target.naming():
            present, replication, project = self._service.look(FindWritable(target, bool(parents)), asking)
            await self._room.require(project, attr.size - (present.allocated if present else 0), is_new=not present)
            origin = Origin(target.target.raw, present.ino if present else InodeId(0), 0, 0)
            change = AttrChange() if present else AttrChange(mode=attr.mode, uid=attr.uid, gid=attr.gid)
            copies = self._writer.copies(replication)
            async with (
                self._exported.content(source, context.who, payer, format_etag(attr)) as body,
                self._receiver.receive(body, attr.size, origin, copies) as received,
            ):
                operation = Put(target, received.size, received.pieces, received.blocks, None, change, parents)
                done, repeated, _ = await self._service.run(operation, context)
                received.used = not repeated
        return done
