"""`/cluster/export`: receive exporters' heartbeats and create their directories in the tree."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web

from dfslib.errors import AccessDenied, Exists, Exported
from dfslib.model import InodeId, ServerKind
from dfslib.namenode.access.aliases import named_by, with_rights
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.cluster.membership.acceptance import Acceptance
from dfslib.namenode.cluster.membership.signed_requests import SignedRequest, signed_handler
from dfslib.namenode.cluster.membership.trust import Signed, Trust
from dfslib.namenode.exports.exporters import Exporter, Exporters
from dfslib.namenode.exports.reach import probe_exporter
from dfslib.namenode.exports.tunnels import Tunnels
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.leases import Leases
from dfslib.runtime.audit import log_request
from dfslib.runtime.logs import event
from dfslib.server_urls import server_url
from dfslib.transfer.answers import answer_json
from dfslib.transfer.peer_session import PeerSession
from dfslib.tree import records
from dfslib.tree.approvals import ApprovalRecord, put_approval
from dfslib.tree.attrs import AttrChange
from dfslib.tree.export_places import find_placed, place_export
from dfslib.tree.exports import ExportRecord
from dfslib.tree.operations.targets import naming, parse_target
from dfslib.tree.transactions.engine import MetadataEngine, MetadataReader, Txn
from dfslib.tree.volumes import scan_uses
from dfslib.wire import messages, routes
from dfslib.wire.exporters import ExporterAnswer, ExporterRequest
from dfslib.wire.params import Params
from dfslib.wire.versions import require_protocol

log = logging.getLogger("dfs.exports")

_HOLD_S: Final = 1.0
"""How long a heartbeat is held. Meanwhile a closed connection shows at once that the exporter is gone."""


class ExporterLinks(NamedTuple):
    """The known exporters, and the two ways to reach them: through their tunnels, or directly with `session`."""

    exporters: Exporters
    tunnels: Tunnels
    session: PeerSession


class ExporterRoutes:
    def __init__(
        self, engine: MetadataEngine, acceptance: Acceptance, links: ExporterLinks, service: Service, leases: Leases
    ) -> None:
        self._engine = engine
        self._acceptance = acceptance
        self._trust = acceptance.trust
        self._cluster = acceptance.cluster
        self._registry = acceptance.registry
        self._monotonic = acceptance.trust.clock.monotonic_s
        self._exporters, self._tunnels, self._session = links
        self._leases = leases
        self._service = service
        self._now_ns = service.now_ns
        self._stopping = asyncio.Event()

    def routes(self) -> list[web.RouteDef]:
        handler = signed_handler(self._trust, self.offer, check_version=_check_version, kind=ServerKind.EXPORTER)
        return [web.post(routes.CLUSTER_EXPORT, handler), web.get(routes.CLUSTER_EXPORT_LINE, self._tunnels.answer)]

    def stop_waiting(self) -> None:
        """Answer the held heartbeats now, because the namenode is stopping."""
        self._stopping.set()

    async def offer(self, signed: SignedRequest) -> web.Response:
        """Handle a heartbeat. Raises if the exporter may not join or a folder cannot be exported at its path."""
        message = messages.decode(signed.body, ExporterRequest)
        signed.require(message.node_id)
        self._cluster.require_same(ServerKind.EXPORTER, message.cluster_id, message.epoch)
        self._acceptance.require(signed.by, signed.request.remote or "")
        url = (message.url or server_url(signed.request.remote or "localhost", message.port)).rstrip("/")
        node, exporter = signed.by.node, await self._located(message, signed.by, url)
        self._registry.require_free(exporter.url, node, exporter.last_contact_s)
        was_online = self._exporters.is_online(node, exporter.last_contact_s)
        self._exporters.record(exporter)
        self._trust.register_address(exporter.url, signed.by)
        if message.leaving:
            self._exporters.lost(exporter)
            log.info(event("exporter stopped", node=node, url=url))
        try:
            inodes = [] if message.leaving else await self._place(signed.request, signed.by, message)
            if was_online and not message.leaving:
                await self._hold(exporter)
        except asyncio.CancelledError:
            signed.disconnected(partial(self._lost, exporter))
            raise
        except BaseException:
            self._exporters.lost(exporter)
            raise
        if not was_online:
            log.info(event("exporter registered", node=node, url=url, relayed=exporter.relayed or "no"))
        cluster = self._cluster
        answer = ExporterAnswer(
            cluster.id,
            url,
            cluster.epoch,
            list(inodes),
            self._trust.now_s,
            self._trust.root.first.name,
            self._trust.key_for(signed.by),
            exporter.relayed,
            self._tunnels.tickets(exporter.url),
        )
        return answer_json(answer)

    async def _located(self, message: ExporterRequest, by: Signed, own_url: str) -> Exporter:
        """Build the exporter's record. The decision to relay is kept while the same process has the same address."""
        node, life = by.node, by.signature.by
        stays = message.leaving or self._exporters.is_online(node, self._monotonic())
        before = self._exporters.find(node) if stays else None
        public_url = message.public_url.rstrip("/")
        if message.relay == "always":
            relayed, public_url = "requested by the exporter", ""
        elif message.relay == "never":
            relayed = ""
        elif before is not None and (before.life, before.own_url) == (life, own_url):
            relayed = before.relayed
        else:
            relayed = await probe_exporter(self._session, own_url, life)
        if relayed:
            return Exporter(node, self._tunnels.url_of(node), public_url, life, self._monotonic(), own_url, relayed)
        return Exporter(node, own_url, public_url or own_url, life, self._monotonic(), own_url, "")

    def _lost(self, exporter: Exporter) -> None:
        if self._exporters.lost(exporter):
            log.warning(event("exporter disconnected", node=exporter.id, url=exporter.own_url))

    async def _hold(self, exporter: Exporter) -> None:
        try:
            async with asyncio.timeout(_HOLD_S):
                await (self._tunnels.wanted(exporter.url) if exporter.relayed else self._stopping.wait())
        except TimeoutError:
            pass

    async def _place(self, request: web.Request, by: Signed, message: ExporterRequest) -> list[InodeId]:
        """Return the inode of each export's directory, in order, creating the missing ones."""
        paths = message.paths
        wanted = [ExportRecord(by.node, parse_target(path).raw) for path in paths]
        found = self._engine.read(lambda txn: [find_placed(txn, record) for record in wanted])
        known = self._registry.admitted(by.node, self._monotonic())
        if known is not None and None not in found:
            await self._acceptance.note_key(by)
            return [ino for ino in found if ino is not None]
        # From now on, no other process is issued a key for this node ID.
        admitted = records.AdmittedRecord(by.node, root=by.root, keyed_ns=self._now_ns())
        self._registry.remember(admitted)
        standing, now_ns = self._acceptance.joined(by.node), self._now_ns()
        # The tree lets everyone enter the directory; the exporter enforces the real permissions.
        likes = [AttrChange(mode=one.mode | 0o755, uid=one.uid, gid=one.gid) for one in message.folders]
        folders = list(zip(wanted, likes or [AttrChange()] * len(wanted), strict=True))
        try:
            places = await self._service.transact(partial(_enter, admitted, standing, folders, now_ns))
        except Exported:
            raise Exists("cannot create an export inside another export: choose another path") from None
        log_request("exported", request, by.node, paths=",".join(paths))
        await self._leases.recall_caches(places)  # mounts may have cached them as empty directories
        return places


def _enter(
    admitted: records.AdmittedRecord,
    standing: ApprovalRecord | None,
    wanted: Sequence[tuple[ExportRecord, AttrChange]],
    now_ns: int,
    txn: Txn,
) -> list[InodeId]:
    records.put_admitted(txn, admitted)
    if standing is not None:
        put_approval(txn, standing)
    places = []
    for record, like in wanted:
        with naming(record.path.decode("utf-8", "replace")):
            places.append(place_export(txn, record, like, now_ns))
    return places


def _check_version(peer: messages.Introduction, _: Signed | None) -> None:
    require_protocol("exporter", peer.protocol, peer.version)


def reader_route(trust: Trust, clients: Clients, engine: MetadataReader) -> web.RouteDef:
    """Return the route at which exporters check the reader that a signed URL names."""

    async def check(signed: SignedRequest) -> web.Response:
        within = Params(signed.request.rel_url.raw_query_string, {"within"}).required("within")
        alias, generation = routes.split_generation(within)
        if alias and with_rights(clients.reader(named_by(alias))) != alias:
            raise AccessDenied("the user's rights have changed: request the path from the namenode again")
        if generation and all(use.generation != generation for use in engine.read(scan_uses)):
            raise AccessDenied("this mount of the volume is fenced")
        return answer_json(messages.HealthBody("ok"))

    return web.get(routes.CLUSTER_EXPORT_READER, signed_handler(trust, check, kind=ServerKind.EXPORTER))
