"""`/erasure`: enables and disables erasure coding on directories, and reports its state."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from dfslib.errors import NotFound
from dfslib.model import REPLICATION_ALL, InodeId
from dfslib.namenode.api.http.files.parsing import open_path
from dfslib.namenode.api.http.history.snapshots import context_of
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.operations.by_path.paths import Paths
from dfslib.namenode.operations.erasure import DisableErasure, EnableErasure
from dfslib.namenode.operations.service import Service
from dfslib.transfer.answers import answer_json
from dfslib.tree import records
from dfslib.tree.erasure_policy import (
    Demands,
    Policy,
    default_scheme,
    find_policy,
    scan_policies,
)
from dfslib.tree.lookup import path_of
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import naming
from dfslib.tree.transactions.engine import MetadataReader, ReadTxn
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import exact_text, format_replication
from dfslib.wire.erasure import AFTER_MAX_S, ErasureBody, ErasurePolicyBody
from dfslib.wire.params import Params
from dfslib.wire.paths import is_at_or_below
from dfslib.wire.stripes import parse_scheme


class ErasureRoutes:
    def __init__(self, engine: MetadataReader, paths: Paths, service: Service, blocks: BlockLayer) -> None:
        self._engine = engine
        self._paths = paths
        self._service = service
        self._blocks = blocks

    def routes(self) -> list[web.RouteDef]:
        path = routes.ERASURE + r"{path:(?:/[\s\S]*)?}"
        return [web.get(path, self.status), web.put(path, self.enable), web.delete(path, self.disable)]

    async def status(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request)
        Params(query, allowed("GET", routes.ERASURE))
        with naming(path.target.text):
            ino = path.stat().ino
        found, domains = self._blocks.erasure.last, self.count_domains()
        body = ErasureBody(
            policies=self._engine.read(partial(self._policies, ino)),
            counted=self._engine.read(self._blocks.erasure.is_current),
            stripes=found.stripes,
            encoded_bytes=found.encoded.total(),
            stored_bytes=found.stored_bytes,
            saved_bytes=found.saved_bytes,
            waiting_bytes=found.waiting.total(),
            recent_bytes=found.recent_bytes,
            small_bytes=found.small_bytes,
            decoding_bytes=found.decoding_bytes,
            degraded_stripes=found.degraded_stripes,
            unreadable_stripes=found.unreadable_stripes,
            domains=domains,
            default_scheme=str(default_scheme(domains) or ""),
            rate=int(self._blocks.encoder.pace.bytes_per_s),
        )
        return answer_json(body)

    async def enable(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request)
        params = Params(query, allowed("PUT", routes.ERASURE))
        text = params.raw("scheme")
        operation = EnableErasure(
            ByPath(path.target, followed),
            None if text is None else parse_scheme(text.decode("utf-8", "replace")),
            params.number("after_s", 0, AFTER_MAX_S),
            params.flag("force"),
            self.count_domains(),
            self._blocks.context.replication,
        )
        with naming(path.target.text):
            done = (await self._service.run(operation, context_of(request, path, params))).done
            assert done.attr is not None
            return answer_json(
                self._engine.read(partial(self._own_policy, done.attr.ino)), 201 if done.created else 200
            )

    async def disable(self, request: web.Request) -> web.Response:
        path, query = await open_path(self._paths, request)
        params = Params(query, allowed("DELETE", routes.ERASURE))
        with naming(path.target.text):
            await self._service.run(DisableErasure(ByPath(path.target, followed)), context_of(request, path, params))
        return web.Response(status=204)

    def _own_policy(self, directory: InodeId, txn: ReadTxn) -> ErasurePolicyBody:
        policy, path = find_policy(txn, directory), path_of(txn, directory)
        if policy is None or path is None:
            raise NotFound("another client has removed the directory or its policy meanwhile")
        return self._body(policy, path)

    def count_domains(self) -> int:
        """Count the failure domains that can hold shards."""
        return len({member.domain for member in self._blocks.repair.members().values() if member.counts})

    def _policies(self, ino: InodeId, txn: ReadTxn) -> list[ErasurePolicyBody]:
        """Return the policy that applies to an inode, and those of the directories below it."""
        attr, demands = records.find_attr(txn, ino), Demands(txn, self._blocks.context.replication)
        is_dir = attr is not None and attr.is_dir
        directories = [ino] if is_dir else [parent for parent, _ in records.scan_names(txn, ino)]
        above, top = {demands.nearest(one)[0] for one in directories}, path_of(txn, ino) if is_dir else None
        found = []
        for policy in scan_policies(txn):
            path = path_of(txn, policy.directory)
            if path is not None and (policy in above or (top is not None and is_at_or_below(path, top))):
                found.append(self._body(policy, path))
        return sorted(found, key=lambda one: one.path)

    def _body(self, policy: Policy, path: bytes) -> ErasurePolicyBody:
        (text, exact), found = exact_text(path or b"/"), self._blocks.erasure.last
        return ErasurePolicyBody(
            path=text,
            path_bytes=exact,
            scheme=str(policy.scheme),
            survives=policy.parity,
            after_s=policy.after_s,
            replaces=format_replication(policy.replaces or REPLICATION_ALL),
            problem=self._blocks.encoder.problem(policy.scheme),
            encoded_bytes=found.encoded[policy.directory],
            waiting_bytes=found.waiting[policy.directory],
        )
