"""The PUT, DELETE and POST handlers of `/fs`. Each translates its request into an operation (operations/)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import Exported, InvalidArgument, IsADirectory, NotADirectory, NotFound, Unavailable
from dfslib.model import FILE_SIZE_MAX, Attr, FileType, InodeId, Origin
from dfslib.namenode.access.admission import payer_of, principal_of
from dfslib.namenode.access.conditions import holding
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.api.bodies.fetching import Fetcher
from dfslib.namenode.api.bodies.storing import BodyStore
from dfslib.namenode.api.bodies.uploads import IDLE_S, Uploads, digest_of, format_id, parse_id
from dfslib.namenode.api.http.files.parsing import answer_change, change_of, open_path, to_of, umask_of
from dfslib.namenode.blocks.receive import ReceivedBody
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.history.schedules.undo import Undo
from dfslib.namenode.operations.by_path.exported import XATTR_BYTES_MAX, ExportedEntry, ExportUpload
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.fingerprints import IdentifiedRequest, digest_head
from dfslib.namenode.operations.once import Remembered, check_request_id
from dfslib.namenode.operations.queries import FindWritable, Writable
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.uploads import AbortUpload, BeginUpload, CommitUpload, FindUpload, WritePart
from dfslib.namenode.quotas.room import Room
from dfslib.transfer.answers import answer_json
from dfslib.transfer.body import pieces, whole_body
from dfslib.tree.attrs import AttrChange
from dfslib.tree.create import DEFAULT_DIRECTORY, NewInode
from dfslib.tree.immutable import require_mutable
from dfslib.tree.operations import attributes, names
from dfslib.tree.operations.contents import Copy, Put, Write, not_a_file
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import (
    ByPath,
    check_new_file,
    entry_itself,
    file_or_new,
    followed,
    name_itself,
    new_link,
    unfollowed,
)
from dfslib.tree.operations.targets import RequestPath, naming
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.conditions import NO_CONDITIONS, parse_conditions, validators
from dfslib.wire.messages import PartBody, UploadBody
from dfslib.wire.params import Params
from dfslib.wire.paths import parse_query

_XATTR_BODY_MAX: Final = (64 << 10) + 1

_BODY_TAKEN: Final = web.RequestKey("body taken", bool)
"""Set once reading the body has begun, after which it cannot be forwarded to an exporter."""

Handler = Callable[[web.Request, ClientPath, Params], Awaitable[web.StreamResponse]]
ExportHandler = Callable[[web.Request, ClientPath, Params, ExportedEntry], Awaitable[Done]]


class ChangeRoutes:
    def __init__(
        self,
        service: Service,
        paths: Paths,
        storing: BodyStore,
        writer: BlockWriter,
        limits: Limits,
        body_timeout_s: float,
        fetcher: Fetcher,
        uploads: Uploads,
        undo: Undo,
        room: Room,
    ) -> None:
        self._room = room
        self._service = service
        self._paths = paths
        self._storing = storing
        self._writer = writer
        self._limits = limits
        self._body_timeout_s = body_timeout_s
        self._fetcher = fetcher
        self._uploads = uploads
        self._undo = undo
        self._posts: dict[str, Handler] = {
            "mkdir": self._mkdir,
            "rename": self._rename,
            "copy": partial(_dispatch, self._copy, self._refuse_in_export),
            "link": self._link,
            "symlink": self._symlink,
            "truncate": self._truncate,
            "append": partial(_dispatch, self._append, self._append_in_export),
            "setattr": self._setattr,
            "setxattr": partial(_dispatch, self._setxattr, self._setxattr_in_export),
            "removexattr": self._removexattr,
            "touch": self._touch,
            "upload": partial(_dispatch, self._begin_upload, self._refuse_in_export),
            "part": partial(_dispatch, self._write_part, self._refuse_in_export),
            "commit": self._commit_upload,
            "abort": self._abort_upload,
        }

    def routes(self, path: str) -> list[web.RouteDef]:
        return [web.put(path, self.put), web.delete(path, self.delete), web.post(path, self.post)]

    async def put(self, request: web.Request) -> web.StreamResponse:
        path, query = await open_path(self._paths, request, is_deep=True)
        return await _dispatch(self._put, self._put_in_export, request, path, Params(query, allowed("PUT", routes.FS)))

    async def _put(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        parents = target.path.names[:-1] if params.flag("parents") else ()
        replication, change, umask = params.replication("replication"), change_of(params), umask_of(params)
        place = ByPath(target, file_or_new)
        identified = _identified(request, target, params)
        context = _context(request, target, identified)
        found = self._service.unless_done(context, lambda: self._writable(request, path, place, bool(parents)))
        if isinstance(found, Remembered):
            return await self._answer_retry(request, path, identified, found)
        copies = self._writer.copies(found.replication if replication is None else replication)
        origin = Origin(target.raw, found.present.ino if found.present else InodeId(0), 0, 0)

        def put(new: ReceivedBody) -> Put:
            return Put(place, new.size, new.pieces, new.blocks, replication, change, parents, new.deferred, umask)

        with naming(target.text):
            size, replaced = request.content_length, found.present.allocated if found.present else 0
            body = self._body(request, identified)
            body = await self._room.admit(body, size, found.project, replaced, is_new=found.present is None)
            stored = await self._storing.store(body, size, origin, copies, context, put)
        return answer_change(stored.done, target.raw, stored.replicas)

    async def delete(self, request: web.Request) -> web.StreamResponse:
        path, query = await open_path(self._paths, request, is_deep=True)
        params = Params(query, allowed("DELETE", routes.FS))
        what = names.RemovalKind.TREE if params.flag("recursive") else names.RemovalKind.EITHER
        place = ByPath(path.target, entry_itself)
        context = _context(request, path.target, _identified(request, path.target, params))
        if what is names.RemovalKind.TREE:
            context = replace(context, prepare=partial(self._undo.before_delete, context, place))
        done = await path.change(names.Remove(place, what), context, parse_conditions(request.headers))
        return answer_change(done, b"")

    async def post(self, request: web.Request) -> web.StreamResponse:
        path, query = await open_path(self._paths, request, is_deep=True)
        name = parse_query(query).get("op", b"").decode("utf-8", "replace")
        post = self._posts.get(name)
        if post is None:
            known = ", ".join(sorted(self._posts))
            raise InvalidArgument(f"unknown op {name!r}; known: {known}", path.target.text)
        return await post(request, path, Params(query, allowed("POST", routes.FS, name) | {"op"}))

    def _writable(self, request: web.Request, path: ClientPath, place: ByPath, parents: bool) -> Writable:
        """Look up the target of a PUT, and raise the errors that are certain before its body is received."""
        with place.naming():
            found = path.look(FindWritable(place, parents))
            if (attr := found.present) is None:
                check_new_file(place.target)
            parse_conditions(request.headers).require(validators(attr) if attr else None)
            if attr is not None:
                require_mutable(attr)
            return found

    def _stat_checked(self, request: web.Request, path: ClientPath) -> Attr:
        """Return the target's attributes after checking the preconditions. Raises NotFound, ConditionFailed."""
        attr = path.stat()
        with naming(path.target.text):
            parse_conditions(request.headers).require(validators(attr))
        return attr

    async def _run(self, request: web.Request, path: ClientPath, params: Params, operation: Operation) -> Done:
        context = _context(request, path.target, _identified(request, path.target, params))
        return await path.change(operation, context, parse_conditions(request.headers))

    async def _answer_retry(
        self, request: web.Request, path: ClientPath, identified: IdentifiedRequest | None, before: Remembered
    ) -> web.Response:
        """Answer a retried request with its stored result. The body is read only to verify that it is the same.

        Raises RequestIdReused.
        """
        target = path.target
        assert identified is not None, "only requests with an id are remembered"
        with suppress(NotFound, IsADirectory, NotADirectory, InvalidArgument):  # the target has changed since
            path.look(FindWritable(ByPath(target, file_or_new)))  # the id may be another client's
        with naming(target.text):
            identified.check_head(before.fingerprint, request.content_length)
            if before.fingerprint is not None:
                async for _ in self._body(request, identified):
                    pass
                identified.check(before.fingerprint)
        await self._service.until_replicated()
        return answer_change(before.done, target.raw)

    async def _mkdir(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        mode = params.mode("mode")
        new = DEFAULT_DIRECTORY if mode is None else NewInode(type=FileType.DIRECTORY, mode=mode)
        operation: Operation = names.MakeDirectories(target, new)
        if not params.flag("parents"):
            operation = names.Create(ByPath(target, name_itself), new)
        return answer_change(await self._run(request, path, params, operation), target.raw)

    async def _rename(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        to = to_of(params)
        operation = names.Rename(ByPath(path.target, entry_itself), ByPath(to, name_itself), params.flag("noreplace"))
        return answer_change(await self._run(request, path, params, operation), to.raw)

    async def _copy(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        to = to_of(params)
        parents = to.path.names[:-1] if params.flag("parents") else ()
        place = ByPath(to, file_or_new)
        operation = Copy(ByPath(target, followed), place, parents)
        context = _context(request, target, _identified(request, target, params))
        try:
            with naming(target.text):
                return answer_change((await self._service.run(operation, context)).done, to.raw)
        except Exported:
            attr, elsewhere = await path.find()
            if elsewhere is None:  # the destination is in an export, not the source
                raise
        done = await self._fetcher.copy(elsewhere, attr, place, parents, context, payer_of(request))
        return answer_change(done, to.raw)

    async def _link(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        to = to_of(params)
        operation = names.Link(ByPath(path.target, unfollowed), ByPath(to, new_link))
        return answer_change(await self._run(request, path, params, operation), to.raw)

    async def _symlink(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        new = NewInode(type=FileType.SYMLINK, mode=0o777, target=params.required("to"))
        operation = names.Create(ByPath(path.target, new_link), new)
        return answer_change(await self._run(request, path, params, operation), path.target.raw)

    async def _truncate(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        size = _byte_count(params, "size", target)
        operation = attributes.SetAttributes(ByPath(target, followed), size=size)
        return answer_change(await self._run(request, path, params, operation), target.raw)

    async def _append(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        identified = _identified(request, target, params)
        context = _context(request, target, identified)

        def check() -> Attr:
            attr = self._stat_checked(request, path)
            if attr.type is not FileType.FILE:
                raise not_a_file(attr, target.text)
            require_mutable(attr)
            return attr

        attr = self._service.unless_done(context, check)
        if isinstance(attr, Remembered):
            return await self._answer_retry(request, path, identified, attr)
        origin = Origin(target.raw, attr.ino, attr.size, 0)
        copies = self._writer.copies(attr.replication)

        def write(added: ReceivedBody) -> Write:
            return Write(ByPath(target, followed), added.pieces, added.blocks, added.deferred, append=True)

        with naming(target.text):
            body = await self._room.admit(self._body(request, identified), request.content_length, attr.project, 0)
            stored = await self._storing.store(body, request.content_length, origin, copies, context, write)
        return answer_change(stored.done, target.raw)

    async def _setattr(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        change = change_of(params)
        if change == AttrChange():
            raise InvalidArgument("nothing to set: give mode, uid, gid, atime or mtime", target.text)
        look = followed if params.flag("follow", True) else unfollowed
        operation = attributes.SetAttributes(ByPath(target, look), change)
        return answer_change(await self._run(request, path, params, operation), target.raw)

    async def _setxattr(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        identified = _identified(request, target, params)
        context = _context(request, target, identified)
        self._service.unless_done(context, lambda: self._stat_checked(request, path))
        value = bytearray()
        async for chunk in self._body(request, identified):
            value += chunk
            if len(value) > _XATTR_BODY_MAX:
                break
        operation = _set_xattr(target, params, bytes(value))
        with naming(target.text):
            return answer_change((await self._service.run(operation, context)).done, target.raw)

    async def _removexattr(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        operation = attributes.RemoveXattr(ByPath(path.target, followed), params.required("name"))
        return answer_change(await self._run(request, path, params, operation), path.target.raw)

    async def _touch(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        operation = attributes.Touch(ByPath(path.target, file_or_new))
        return answer_change(await self._run(request, path, params, operation), path.target.raw)

    async def _begin_upload(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        place, parents = ByPath(target, file_or_new), params.flag("parents")
        if params.flag("append"):
            path.stat()
        found = self._writable(request, path, place, parents)
        replication = params.replication("replication")
        secret = self._uploads.new_secret()
        with naming(target.text):
            copies = self._writer.copies(found.replication if replication is None else replication)
            size = params.number("size", 0, FILE_SIZE_MAX) or 0
            await self._room.require(found.project, size, is_new=found.present is None)
            await self._storing.check_space(copies, size)
            operation = BeginUpload(place, digest_of(secret, target), replication, parents)
            attr = (await self._service.run(operation, Context(who=principal_of(request)))).done.attr
        assert attr is not None
        return answer_json(UploadBody(format_id(attr.ino, secret), IDLE_S), 201)

    async def _write_part(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        place, upload = ByPath(target, file_or_new), parse_id(params.required("upload"), target)
        offset, size = _byte_count(params, "offset", target), 0

        def write(part: ReceivedBody) -> WritePart:
            nonlocal size
            size = part.size
            return WritePart(place, upload, offset, part.pieces, part.blocks)

        with naming(target.text):
            found = path.look(FindUpload(place, upload))
            copies = self._writer.copies(found.attr.replication)
            origin, context = Origin(target.raw, InodeId(0), offset, 0), Context(who=principal_of(request))
            with self._uploads.using(upload.ino):
                await self._writer.wait_for_datanodes(copies, request.content_length or 0)
                replaced = max(0, min(found.attr.allocated, found.attr.size - offset))  # the part may be a retry
                body = self._body(request, None)
                body = await self._room.admit(body, request.content_length, found.attr.project, replaced)
                stored = await self._storing.store_on_datanodes(
                    body, request.content_length, origin, copies, context, write, found.home
                )
        return answer_json(PartBody(size, stored.replicas or 0))

    async def _commit_upload(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        target = path.target
        operation = CommitUpload(
            ByPath(target, file_or_new),
            parse_id(params.required("upload"), target),
            size=_byte_count(params, "size", target),
            holes=params.number("holes", 0, FILE_SIZE_MAX) or 0,
            append=params.flag("append"),
            replication=params.replication("replication"),
            change=change_of(params),
            parents=target.path.names[:-1] if params.flag("parents") else (),
            umask=umask_of(params),
        )
        sets_more = operation.replication is not None or operation.change != AttrChange() or operation.parents
        if operation.append and (operation.holes or sets_more):
            raise InvalidArgument("append=true cannot be combined with holes, parents or file attributes", target.text)
        return answer_change(await self._run(request, path, params, operation), target.raw)

    async def _abort_upload(self, request: web.Request, path: ClientPath, params: Params) -> web.StreamResponse:
        operation = AbortUpload(ByPath(path.target, file_or_new), parse_id(params.required("upload"), path.target))
        return answer_change(await self._run(request, path, params, operation), b"")

    async def _put_in_export(
        self, request: web.Request, path: ClientPath, params: Params, entry: ExportedEntry, *, append: bool = False
    ) -> Done:
        body, conditions = self._body(request, None), parse_conditions(request.headers)
        change, umask = change_of(params), umask_of(params)
        if change.mode is not None and umask is not None:
            change = replace(change, mode=change.mode & ~umask)
        upload = ExportUpload(body, request.content_length, payer_of(request), conditions, change, append)
        return await entry.write(upload, _export_context(request, path, params), parents=params.flag("parents"))

    async def _append_in_export(
        self, request: web.Request, path: ClientPath, params: Params, entry: ExportedEntry
    ) -> Done:
        return await self._put_in_export(request, path, params, entry, append=True)

    async def _setxattr_in_export(
        self, request: web.Request, path: ClientPath, params: Params, entry: ExportedEntry
    ) -> Done:
        operation = _set_xattr(path.target, params, await whole_body(request, XATTR_BYTES_MAX))
        return await entry.apply(operation, _export_context(request, path, params), parse_conditions(request.headers))

    async def _refuse_in_export(self, request: web.Request, path: ClientPath, _: Params, entry: ExportedEntry) -> Done:
        await entry.refuse(path.who, parse_conditions(request.headers))

    def body_of(self, request: web.Request) -> AsyncIterator[bytes]:
        """Return the request's body, throttled to its client's limit."""
        return self._limits.receive(payer_of(request), pieces(request, self._body_timeout_s))

    def _body(self, request: web.Request, identified: IdentifiedRequest | None) -> AsyncIterator[bytes]:
        request[_BODY_TAKEN] = True
        body = self.body_of(request)
        return identified.passing(body) if identified else body


async def _dispatch(
    in_tree: Handler, in_export: ExportHandler, request: web.Request, path: ClientPath, params: Params
) -> web.StreamResponse:
    """Handle a change that needs a different handler if its path is inside an export."""

    async def forward(entry: ExportedEntry) -> web.StreamResponse:
        if _BODY_TAKEN in request:
            raise Unavailable("the path became part of an export during the upload: retry") from None
        return answer_change(await in_export(request, path, params, entry), path.target.raw)

    return await path.dispatch(partial(in_tree, request, path, params), forward)


def _set_xattr(target: RequestPath, params: Params, value: bytes) -> Operation:
    name, create, replace = params.required("name"), params.flag("create"), params.flag("replace")
    return attributes.SetXattr(ByPath(target, followed), name, value, create, replace)


def _export_context(request: web.Request, path: ClientPath, params: Params) -> Context:
    return Context(who=path.who, identity=_identified(request, path.target, params))


def _byte_count(params: Params, name: str, target: RequestPath) -> int:
    """Return a required size or offset. Raises InvalidArgument."""
    count = params.number(name, 0, FILE_SIZE_MAX)
    if count is None:
        raise InvalidArgument(f"parameter '{name}' is missing", target.text)
    return count


def _identified(request: web.Request, target: RequestPath, params: Params) -> IdentifiedRequest | None:
    """Return the request's id and digest, or None if it has no id. Raises InvalidArgument."""
    request_id = check_request_id(request.headers.get(routes.HEADER_REQUEST_ID))
    if request_id is None:
        return None
    path = target.raw + b"/" * target.path.must_be_dir
    asked = parse_conditions(request.headers)
    dates = filter(None, (asked.if_modified_since, asked.if_unmodified_since))
    conditions = (asked.if_match or "", asked.if_none_match or "", *dates)
    return IdentifiedRequest(request_id, digest_head(request.method, path, params.values, conditions))


def _context(request: web.Request, target: RequestPath, identified: IdentifiedRequest | None) -> Context:
    who, conditions = principal_of(request), parse_conditions(request.headers)
    address = request.remote or ""
    if conditions == NO_CONDITIONS:
        return Context(who=who, identity=identified, address=address)
    return Context(who=who, identity=identified, address=address, holding=holding(target, conditions, who))
