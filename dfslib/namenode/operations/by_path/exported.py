"""Translates operations on a path inside an export into requests to its exporter."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn, Protocol

from crc32c import crc32c

from dfslib.errors import Exists, Exported, IsADirectory, NotADirectory, NotFound, NotSupported
from dfslib.model import Attr, Entry, FileType, InodeId, NodeId
from dfslib.namenode.operations.by_path.changes import Delete, Move, Overwrite
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import Principal
from dfslib.security.acl import ACL_XATTRS
from dfslib.tree.attrs import AttrChange
from dfslib.tree.operations.attributes import RemoveXattr, SetAttributes, SetXattr, Touch
from dfslib.tree.operations.names import Create, Link, MakeDirectories, RemovalKind
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import RequestPath, naming
from dfslib.wire import exports as wire
from dfslib.wire.conditions import NO_CONDITIONS, Conditions, validators

XATTR_BYTES_MAX: Final = 32 << 10
"""The largest extended attribute in an export. It is small because the value is sent in a URL."""
_REMOVALS: Final = {
    RemovalKind.FILE: wire.Removal.FILE,
    RemovalKind.EMPTY_DIRECTORY: wire.Removal.DIRECTORY,
    RemovalKind.EITHER: wire.Removal.EITHER,
    RemovalKind.TREE: wire.Removal.TREE,
}


class ExportPath(NamedTuple):
    """A path inside an export, as the `names` below the export's directory.

    A last name of b"" means that the path must be a directory.
    """

    export: InodeId
    names: Sequence[bytes]
    exporter: NodeId

    @property
    def path(self) -> bytes:
        return b"/".join(self.names)


class ExportUpload(NamedTuple):
    """The new content of an exported file, or the data to append to it.

    `size` is the announced length, if any. The connection counts against `payer`'s share of the exporter's tunnels.
    """

    body: AsyncIterator[bytes]
    size: int | None
    payer: str
    conditions: Conditions = NO_CONDITIONS
    change: AttrChange = AttrChange()
    append: bool = False


class ExportClient(Protocol):
    """Sends requests to exporters. Each request raises the exporter's error, or ExporterAway.

    An exporter recognizes a retried change by its `retry_key`, unless that is empty.
    """

    def place(self, directory: InodeId, names: Sequence[bytes] = ()) -> ExportPath | None:
        """Return the path `names` inside the export at `directory`, or None if the directory is not an export."""
        ...

    async def attr(self, place: ExportPath, who: Principal, *, follow: bool) -> Attr: ...

    async def xattrs(self, place: ExportPath, who: Principal) -> dict[bytes, bytes]: ...

    def entries(self, place: ExportPath, who: Principal, after: bytes, limit: int | None) -> AsyncIterator[list[Entry]]:
        """Return pages with up to `limit` entries in total, following the name `after`."""
        ...

    async def change(self, place: ExportPath, operation: wire.Change, who: Principal, retry_key: str) -> Attr | None:
        """Apply a change and return the resulting attributes, if any."""
        ...

    async def put(self, place: ExportPath, upload: ExportUpload, who: Principal, retry_key: str) -> Done: ...


class ExportedEntry:
    """Changes one path inside an export. `locate` returns the export location of another path, if it has one."""

    def __init__(
        self,
        exports: ExportClient,
        target: RequestPath,
        place: ExportPath,
        locate: Callable[[RequestPath], ExportPath | None],
        now_ns: Callable[[], int],
    ) -> None:
        self._exports = exports
        self._target = target
        self._place = place
        self._locate = locate
        self._now_ns = now_ns

    async def apply(self, operation: Operation, context: Context, conditions: Conditions = NO_CONDITIONS) -> Done:
        """Apply the exporter's equivalent of an operation. Raises Exported if there is none, and ConditionFailed."""
        who, path = context.who, self._place.path
        makes_directory = isinstance(operation, MakeDirectories) or (
            isinstance(operation, Create) and operation.new.type is FileType.DIRECTORY
        )
        if self._target.path.must_be_dir and not makes_directory:
            await self._require_directory(who, follow=not isinstance(operation, Delete | Move))
        await self._require_conditions(who, conditions)
        match operation:
            case Create(new=new, exclusive=True):
                create = wire.Create(path, new.type, new.mode & ~new.umask, target=new.target)
                return await self._send(create, context, created=True)
            case MakeDirectories(new=new):
                return await self._make_directories(new.mode & ~new.umask, context)
            case Delete(what=what):
                return await self._send(wire.Remove(path, _REMOVALS[what]), context)
            case Move(target=ByPath(to), overwrite=overwrite):
                noreplace = overwrite is Overwrite.NOTHING
                return await self._send(wire.Rename(path, await self._destination(to, who), noreplace), context)
            case Link(place=ByPath(to)):
                return await self._send(wire.Link(path, await self._destination(to, who)), context, created=True)
            case SetAttributes(inode=ByPath(look=look), change=new, size=size, grow=False, kill_privileges=False):
                values = new.mode, new.uid, new.gid, new.atime_ns, new.mtime_ns
                return await self._send(wire.SetAttr(path, look is followed, *values, size=size), context)
            case SetXattr(name=name) | RemoveXattr(name=name) if name in ACL_XATTRS:
                raise NotSupported("exported files cannot have ACLs")
            case SetXattr(name=name, value=value, create=create, replace=replace):
                return await self._send(wire.SetXattr(path, name, value, create, replace), context)
            case RemoveXattr(name=name):
                return await self._send(wire.SetXattr(path, name, None), context)
            case Touch():
                return await self._touch(context)
        raise _unsupported()

    async def refuse(self, who: Principal, conditions: Conditions) -> NoReturn:
        """Raise Exported for a request that exports do not support, unless it fails the usual checks first."""
        if self._target.path.must_be_dir:
            await self._require_directory(who, follow=True)
        await self._require_conditions(who, conditions)
        raise _unsupported()

    async def write(self, upload: ExportUpload, context: Context, *, parents: bool = False) -> Done:
        """Stream a body to the exporter, which checks the upload's conditions. `parents` creates missing ancestors."""
        if self._target.path.must_be_dir:
            await self._require_directory(context.who, follow=True)
            if not upload.append:
                raise IsADirectory
        if upload.append:
            await self._exports.attr(self._place, context.who, follow=True)  # the file must exist
        if parents:
            await self._make_parents(context.who)
        return await self._exports.put(self._place, upload, context.who, _retry_key(context))

    async def _require_directory(self, who: Principal, *, follow: bool) -> None:
        """Raise NotADirectory unless the path is a directory or does not exist."""
        with suppress(NotFound):  # the exporter reports that, unless this is a retry of a completed request
            if not (await self._exports.attr(self._place, who, follow=follow)).is_dir:
                raise NotADirectory

    async def _require_conditions(self, who: Principal, conditions: Conditions) -> None:
        if conditions != NO_CONDITIONS:
            now = None
            with suppress(NotFound):
                now = validators(await self._exports.attr(self._place, who, follow=True))
            conditions.require(now)

    async def _send(self, change: wire.Change, context: Context, *, created: bool = False) -> Done:
        key = _retry_key(context)
        if key and isinstance(change, wire.SetXattr):  # the only one of these changes that has a body
            key += f" {crc32c(change.value or b'')}"
        return Done(await self._exports.change(self._place, change, context.who, key), created)

    async def _make_directories(self, mode: int, context: Context) -> Done:
        await self._make_parents(context.who)
        try:
            return await self._send(wire.Create(self._place.path, FileType.DIRECTORY, mode), context, created=True)
        except Exists:
            found = await self._exports.attr(self._place, context.who, follow=True)
            if not found.is_dir:
                raise
            return Done(found)

    async def _make_parents(self, who: Principal) -> None:
        for depth in range(1, len(self._place.names)):
            above = self._place._replace(names=self._place.names[:depth])
            with suppress(Exists):
                await self._exports.change(above, wire.Create(above.path, FileType.DIRECTORY, 0o755), who, "")

    async def _destination(self, to: RequestPath, who: Principal) -> bytes:
        """Return the export's path for the destination of a rename or link. Raises Exported if it is outside."""
        with naming(to.text):
            other = self._locate(to)
        if other is None or other.export != self._place.export:
            raise Exported("cannot rename or link across the boundary of an export")
        if to.path.must_be_dir:
            await self._require_directory(who, follow=False)
        return other.path

    async def _touch(self, context: Context) -> Done:
        path, now_ns = self._place.path, self._now_ns()
        try:
            await self._exports.attr(self._place, context.who, follow=True)
        except NotFound:
            return await self._send(wire.Create(path, FileType.FILE, 0o644, exclusive=False), context, created=True)
        return await self._send(wire.SetAttr(path, atime_ns=now_ns, mtime_ns=now_ns), context)


def _unsupported() -> Exported:
    return Exported("this operation is not supported inside an export: read and write the file instead")


def _retry_key(context: Context) -> str:
    """Return the key by which an exporter recognizes a retry, or "" if the request has no id.

    It includes a digest of the request, so that another request with the same id does not match.
    """
    if context.identity is None or (fingerprint := context.identity.fingerprint) is None:
        return ""
    return f"{context.identity.id.decode('ascii')} {fingerprint.head.hex()}"
