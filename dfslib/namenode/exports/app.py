"""`/cluster/export`: exporters say that they are there, and get their places in the tree."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import Exists, Exported, ForeignVolume, InvalidArgument, Unavailable, Unproven
from dfslib.model import InodeId
from dfslib.namenode.checkpoint.cluster import Cluster
from dfslib.namenode.exports.exporters import Exporter, Exporters
from dfslib.namenode.membership.acceptance import Acceptance
from dfslib.namenode.membership.hearing import Said, hear
from dfslib.namenode.membership.registry import Registry
from dfslib.namenode.membership.trust import Signed, Trust
from dfslib.namenode.metadata.engine import MetadataEngine, Txn
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.export_places import find_placed, place_export
from dfslib.namenode.namespace.exports import ExportRecord
from dfslib.namenode.namespace.standing import StandingRecord, put_standing
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.targets import naming, parse_target
from dfslib.namenode.sessions.delegations import Delegations
from dfslib.runtime.audit import tell
from dfslib.runtime.logs import event
from dfslib.server_urls import server_url
from dfslib.transfer.answers import answer_json
from dfslib.wire import messages, routes
from dfslib.wire.exporters import ExporterAnswer, ExporterRequest
from dfslib.wire.features import EXPORTS

log = logging.getLogger("dfs.exports")

_HOLD_S: Final = 1.0
"""How long an answer is held: while it is, the end of its connection tells at once that the exporter has gone."""


class ExporterRoutes:
    def __init__(
        self,
        engine: MetadataEngine,
        trust: Trust,
        acceptance: Acceptance,
        cluster: Cluster,
        registry: Registry,
        exporters: Exporters,
        monotonic: Callable[[], float],
        service: Service,
        delegations: Delegations,
    ) -> None:
        self._engine = engine
        self._trust = trust
        self._acceptance = acceptance
        self._cluster = cluster
        self._registry = registry
        self._exporters = exporters
        self._monotonic = monotonic
        self._delegations = delegations
        self._service = service
        self._now_ns = service.now_ns
        self._stopping = asyncio.Event()

    def routes(self) -> list[web.RouteDef]:
        heard = hear(self._trust, self._cluster.level, self.offer, unsigned=True, exporters=True)
        return [web.post(routes.CLUSTER_EXPORT, heard)]

    def stop_waiting(self) -> None:
        """The namenode is stopping: who waits is answered now."""
        self._stopping.set()

    async def offer(self, said: Said) -> web.Response:
        """Raises what keeps the exporter from the cluster, or a folder from its place."""
        message = messages.decode(said.body, ExporterRequest)
        if said.by is None:
            raise Unproven(f"exporter {message.node_id} does not show that it is of this cluster")
        said.require(message.node_id)
        self._require_cluster(message)
        self._acceptance.require(said.by, said.request.remote or "")
        url = message.url or server_url(said.request.remote or "localhost", message.port)
        url = url.rstrip("/")
        life, now_s = said.by.signature.by, self._monotonic()
        self._registry.require_free(url, message.node_id, now_s)
        node = said.by.node
        was_there = self._exporters.is_there(node, now_s)
        exporter = self._exporters.heard(Exporter(node, url, (message.public_url or url).rstrip("/"), life, now_s))
        self._trust.met(url, said.by)
        if message.leaving:
            self._exporters.lost(exporter)
            log.info(event("exporter leaves", node=node, url=url))
        try:
            inodes = [] if message.leaving else await self._place(said.request, said.by, message.paths)
            if was_there and not message.leaving:
                await self._hold()
        except asyncio.CancelledError:
            if self._exporters.lost(exporter):
                log.warning(event("exporter lost, its connection ended", node=node, url=url))
            raise
        except BaseException:
            self._exporters.lost(exporter)
            raise
        if not was_there:
            log.info(event("exporter is there", node=node, url=url))
        cluster = self._cluster
        answer = ExporterAnswer(
            cluster.id,
            url,
            cluster.epoch,
            cluster.level.current,
            list(inodes),
            self._trust.now_s,
            self._trust.root.first.name,
            self._trust.key_for(said.by),
        )
        return answer_json(answer)

    async def _hold(self) -> None:
        try:
            async with asyncio.timeout(_HOLD_S):
                await self._stopping.wait()
        except TimeoutError:
            pass

    def _require_cluster(self, message: ExporterRequest) -> None:
        """Raises InvalidArgument, ForeignVolume; Unavailable where this namenode is out of date."""
        cluster = self._cluster
        cluster.require_open()
        if not cluster.level.has(EXPORTS):
            raise InvalidArgument("exports take a later level of the cluster: `dfs upgrade finalize` first")
        if message.cluster_id and message.cluster_id != cluster.id:
            raise ForeignVolume(f"the exporter is one of cluster {message.cluster_id}, this is cluster {cluster.id}")
        if (message.epoch, message.protocol) > (cluster.epoch, cluster.level.current):
            raise Unavailable("this namenode is out of date: the exporter has seen a later one")

    async def _place(self, request: web.Request, by: Signed, paths: Sequence[str]) -> list[InodeId]:
        """The directories of its exports, in this order; made where they are missing."""
        wanted = [ExportRecord(by.node, parse_target(path).raw) for path in paths]
        found = self._engine.read(lambda txn: [find_placed(txn, record) for record in wanted])
        known = self._registry.admitted(by.node, self._monotonic())
        if known is not None and None not in found:
            await self._acceptance.showed(by)
            return [ino for ino in found if ino is not None]
        # Nobody else is given a key for it from now on.
        admitted = records.AdmittedRecord(by.node, root=by.root, keyed_ns=self._now_ns())
        self._registry.remember(admitted)
        standing, now_ns = self._acceptance.joined(by.node), self._now_ns()
        try:
            places = await self._service.transact(partial(_enter, admitted, standing, wanted, now_ns))
        except Exported:
            raise Exists("one export cannot lie in another one: take another path") from None
        tell("exported", request, by.node, paths=",".join(paths))
        await self._delegations.have_forgotten(places)  # mounts may know them as empty ones
        return places


def _enter(
    admitted: records.AdmittedRecord,
    standing: StandingRecord | None,
    wanted: Sequence[ExportRecord],
    now_ns: int,
    txn: Txn,
) -> list[InodeId]:
    records.put_admitted(txn, admitted)
    if standing is not None:
        put_standing(txn, standing)
    places = []
    for record in wanted:
        with naming(record.path.decode("utf-8", "replace")):
            places.append(place_export(txn, record, now_ns))
    return places
