"""`POST /history` restores and rolls back, and `DELETE /history` purges. Each request works for a bounded time."""

from __future__ import annotations

import asyncio
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from dfslib.errors import DfsError, InvalidArgument, NotADirectory, NotPermitted, QuotaExceeded, Stale
from dfslib.model import InodeId, Rights
from dfslib.namenode.access.admission import log_action
from dfslib.namenode.api.http.files.parsing import open_path, to_of
from dfslib.namenode.api.http.history.versions import Reap, Version, Versions, by_names, settle
from dfslib.namenode.history.schedules.retention import WEEK_NS, dated_name
from dfslib.namenode.history.snapshots import purging, rollbacks, table
from dfslib.namenode.history.snapshots.locks import LockedFiles
from dfslib.namenode.history.snapshots.restoring import Position, Stage
from dfslib.namenode.history.space.charges import Charges
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.snapshots import BEFORE_ROLLBACK, Progress, RestorePart, TakeSnapshot
from dfslib.namenode.operations.volumes import rights
from dfslib.runtime.clocks import Clock
from dfslib.transfer.answers import answer_json
from dfslib.tree import volumes
from dfslib.tree.operations.targets import naming
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import exact_text
from dfslib.wire.params import Params
from dfslib.wire.paths import check_name
from dfslib.wire.snapshots import PurgeBody, RestoreBody, RestoreMode
from dfslib.wire.undecodable import UNDECODABLE

_REQUEST_S: Final = 2.0
"""A request starts no further transaction after this time, so that no client or proxy times out."""
_MISSING_MAX: Final = 1000
"""Nor after it has found this many files whose data is missing, so that the answer stays small."""
_RESUME_S: Final = 10.0
_PURGES_MAX: Final = 16
"""Unfinished purges are remembered for this long, and up to this many. Others start again from the beginning."""


class _Token(msgspec.Struct, frozen=True, array_like=True):
    """The parameter `after`. A forged one achieves nothing that its sender may not do anyway."""

    generation: int
    position: Position | None
    stage: Stage
    label: bytes = b""
    """The kept version that is restored, if `generation` is 0."""

    def at(self, position: Position | None, stage: Stage) -> _Token:
        return msgspec.structs.replace(self, position=position, stage=stage)


class _Purge(msgspec.Struct):
    search: purging.Search
    files: int = 0
    lock: str = ""
    """Describes files that were skipped because of a lock."""

    def step(self, txn: ReadTxn) -> list[purging.File]:
        """Return the next files, except those that a locked snapshot has, and locked S3 versions."""
        files = self.search.step(txn)
        locked, free = LockedFiles(txn), []
        for file in files:
            if file.entry and (holder := locked.holder(file.ino)) is not None:
                self.lock = f"files from a locked snapshot: {table.describe_lock(txn, holder)}"
            elif file.entry and purging.has_locked_version(txn, file.ino):
                self.lock = "S3 versions that have a retention or a legal hold"
            else:
                free.append(file)
        return free

    def record(self, count: int, rest: list[purging.File]) -> None:
        self.files += count
        self.search.put_back(rest)


class HistoryChangeRoutes:
    def __init__(
        self, engine: MetadataEngine, paths: Paths, service: Service, reap: Reap, charges: Charges, clock: Clock
    ) -> None:
        self._reap = reap
        self._engine = engine
        self._paths = paths
        self._service = service
        self._charges = charges
        self._clock = clock
        self._purges: dict[bytes, tuple[float, _Purge]] = {}
        """The unfinished purges by path, each with the time at which its last request ended."""

    def routes(self) -> list[web.RouteDef]:
        path = routes.HISTORY + r"{path:(?:/[\s\S]*)?}"
        return [web.post(path, self.post), web.delete(path, self.purge)]

    async def post(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request, is_deep=True)
        with naming(path.target.text):
            if (op := request.query.get("op", "")) not in ("restore", "rollback"):
                raise InvalidArgument(f"unknown op {op!r}; known: restore, rollback")
            params = Params(query, allowed("POST", routes.HISTORY, op) | {"op"})
            context = Context(who=path.who, address=request.remote or "")
            if op == "rollback":
                return answer_json(await self.roll_back(path, params, context))
            token, to = _parse_token(params), path.target if params.raw("to") is None else to_of(params)
            source = await self._choose(Versions(self._engine, path), params, token)
            mode = RestoreMode.OVERWRITE if params.flag("force") else RestoreMode.KEEP
            body = await self._restore(context, path, to.path.names, source, mode, token)
            return answer_json(msgspec.structs.replace(body, may_be_older=source.may_be_older))

    async def roll_back(self, path: ClientPath, params: Params, context: Context) -> RestoreBody:
        """Run the next steps of the rollback that the parameters `snapshot` and `after` describe."""
        versions, token = Versions(self._engine, path), _parse_token(params)
        params.required("snapshot")
        source = await self._choose(versions, params, token)
        name = await self._save(context, versions, source) if token is None else None
        saved_as, live = name, versions.live
        if live is not None and source.snapshot is not None:
            ino, generation = live.ino, source.snapshot.generation
            if name is not None:
                await self._engine.transact(lambda txn: rollbacks.begin(txn, ino, name.encode(), generation))
            first = self._engine.read(lambda txn: rollbacks.first_saved(txn, ino, generation))
            saved_as = None if first is None else first.name.decode()
        try:
            body = await self._restore(context, path, versions.names, source, RestoreMode.MIRROR, token)
        except DfsError as error:
            if saved_as is not None:
                error.message += f"; the rollback is incomplete, and the snapshot {saved_as} has the state before it"
            raise
        if live is not None and body.after is None:
            await self._engine.transact(partial(rollbacks.finish, directory=live.ino))
        return msgspec.structs.replace(body, saved_as=saved_as if token is None else None)

    async def copy_out(
        self, path: ClientPath, snapshot: table.Snapshot, to: Sequence[bytes], params: Params, context: Context
    ) -> str | None:
        """Run the next steps that make `to` equal to `path` in a snapshot. Return the next `after`, or None."""
        source, token = Versions(self._engine, path).get(snapshot), _parse_token(params)
        return (await self._restore(context, path, to, source, RestoreMode.MIRROR, token)).after

    async def _choose(self, versions: Versions, params: Params, token: _Token | None) -> Version:
        """Return the version that a request restores."""
        label, at_ns = params.raw("snapshot"), params.time_ns("at")
        if label is not None and at_ns is not None:
            raise InvalidArgument("give either 'snapshot' or 'at', not both")
        if token is not None and token.label:
            return versions.named(token.label)
        if token is not None:
            if (snapshot := self._engine.read(partial(table.find, generation=token.generation))) is None:
                raise Stale("the snapshot was deleted while it was being restored")
            return versions.get(snapshot)
        await settle(self._engine, versions.names, self._reap)
        if label is not None:
            return versions.named(label)
        return await (versions.newest() if at_ns is None else versions.at(at_ns))

    async def _save(self, context: Context, versions: Versions, source: Version) -> str | None:
        """Take the snapshot that precedes a rollback, and return its name. A directory that is gone needs none."""
        if not source.attr.is_dir:
            raise NotADirectory("only a directory can be rolled back; restore a file by force")
        if versions.live is None:
            return None
        self._engine.read(partial(_require_unused, context.who, versions.live.ino))  # or the snapshot is in vain
        if context.who.rights is not Rights.ADMIN:
            await self._charges.before_snapshot(versions.live.project)
        generation = self._engine.read(table.get_head).generation + 1
        name = b"%b-%d" % (dated_name(BEFORE_ROLLBACK, self._service.now_ns()), generation)
        take = TakeSnapshot(by_names(versions.names), name, WEEK_NS, context.who)  # as long as automatic ones
        await self._service.run(take, context)
        return name.decode()

    async def _restore(
        self, context: Context, path: ClientPath, to: Sequence[bytes], source: Version, mode: RestoreMode,
        token: _Token | None,
    ) -> RestoreBody:  # fmt: skip
        is_in_place = tuple(to) == tuple(path.target.path.names)
        if b".." in to:
            raise InvalidArgument("the destination must not contain '..'")
        until_s = self._clock.monotonic_s() + _REQUEST_S
        restored = kept = removed = 0
        missing: list[str] = []
        context = msgspec.structs.replace(context, is_restore=True)
        if token is None and source.snapshot is not None:
            token = _Token(source.snapshot.generation, None, Stage.NORMAL)
        token = token or _Token(0, None, Stage.NORMAL, source.label)
        parents = tuple(one.id for one in source.route[:-1])
        while token is not None:
            position, stage, done = token.position, token.stage, Progress()
            part = RestorePart(
                source.place, source.snapshot, by_names(to), is_in_place, mode, position, path.who, done, stage, parents
            )
            try:
                await self._service.run(part, context)
            except QuotaExceeded:
                if stage is not Stage.NORMAL or mode is RestoreMode.KEEP:
                    raise
                token = token.at(None, Stage.FREEING) if mode is RestoreMode.MIRROR else token.at(position, Stage.TIGHT)
                continue
            restored, kept, removed = restored + done.restored, kept + done.kept, removed + done.removed
            missing += [exact_text(one)[0] for one in done.missing]
            if done.position is not None:
                token = token.at(done.position, stage)
            else:
                token = token.at(None, Stage.TIGHT) if stage is Stage.FREEING else None
            if token is None or self._clock.monotonic_s() >= until_s or len(missing) >= _MISSING_MAX:
                break
            await self._paths.recall(context.who, [part.place.target.path], is_deep=True)
        after = None if token is None else urlsafe_b64encode(msgspec.msgpack.encode(token)).decode()
        return RestoreBody(
            snapshot=source.label.decode(),
            snapshot_ns=source.time_ns,
            restored=restored,
            kept=kept,
            removed=removed,
            missing=missing,
            after=after,
        )

    async def purge(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request, is_deep=True)
        Params(query, allowed("DELETE", routes.HISTORY))
        raw, now_s = path.target.raw, self._clock.monotonic_s()
        with naming(path.target.text):
            ended_s, purge = self._purges.pop(raw, (now_s, None))
            if purge is None or now_s - ended_s > _RESUME_S:
                await settle(self._engine, path.target.path.names, self._reap)
                purge = _Purge(self._engine.read(partial(purging.Search, names=path.target.path.names)))
            while not purge.search.is_done and self._clock.monotonic_s() < now_s + _REQUEST_S:
                if files := self._engine.read(purge.step):
                    before = purge.files
                    purge.record(*await self._engine.transact(partial(purging.purge, files=files)))
                    log_action(request, "purge", path=path.target.text, files=purge.files - before)
                await asyncio.sleep(0)
        if not purge.search.is_done:
            self._suspend(raw, purge)
        else:
            await self._paths.until_snapshots_expire()
            if purge.lock:
                others = f"; other files purged: {purge.files}" if purge.files else ""
                raise NotPermitted(f"cannot purge {purge.lock}{others}", path.target.text)
        return answer_json(PurgeBody(purge.files, purge.search.is_done))

    def _suspend(self, path: bytes, purge: _Purge) -> None:
        self._purges[path] = self._clock.monotonic_s(), purge
        if len(self._purges) > _PURGES_MAX:
            del self._purges[next(iter(self._purges))]


def _require_unused(who: Principal, directory: InodeId, txn: ReadTxn) -> None:
    uses = volumes.uses_around(txn, volumes.Site(directory))
    volumes.require_unused(txn, uses, "cannot roll back", partial(rights.may_name, txn, who))


def _parse_token(params: Params) -> _Token | None:
    if (text := params.raw("after")) is None:
        return None
    try:
        token = msgspec.msgpack.decode(urlsafe_b64decode(text), type=_Token)
        for name in filter(None, (*token.position.directory, token.position.after) if token.position else ()):
            check_name(name)
    except (ValueError, *UNDECODABLE):
        raise InvalidArgument("the parameter 'after' must be the value that the previous step returned") from None
    return token
