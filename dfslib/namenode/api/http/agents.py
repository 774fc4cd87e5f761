"""`/cluster/agent`: admits a host's volume agent like any other server, and gives it a token for the volumes.

That is an ordinary stored token, because the host needs it after a power cut, before the agent's task runs. An agent's
key is good for nothing else. The token expires unless its host keeps reporting, so a retired host loses access.
"""

from __future__ import annotations

import logging
from functools import partial
from random import Random
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import Unproven
from dfslib.model import NodeId, Rights, ServerKind
from dfslib.namenode.access.app import insert_token
from dfslib.namenode.cluster.health.services import Service, Services
from dfslib.namenode.cluster.membership.acceptance import Acceptance
from dfslib.namenode.cluster.membership.signed_requests import SignedRequest, signed_handler
from dfslib.namenode.cluster.membership.trust import Signed
from dfslib.namenode.history.snapshots.engine import change_tree
from dfslib.runtime.logs import event
from dfslib.transfer.answers import answer_json
from dfslib.tree import keys
from dfslib.tree.tokens import TokenRecord, delete_tokens_of, find_token, put_token
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.wire import messages, routes
from dfslib.wire.agents import AgentAnswer, AgentRequest
from dfslib.wire.services import AGENT
from dfslib.wire.versions import require_protocol

log = logging.getLogger("dfs.agents")

_TOKEN_LIFE_S: Final = 7 * 86400
_EXTEND_AFTER_S: Final = 3600
"""Each extension is a commit."""


class AgentRoutes:
    """`scope` holds the components of the directory that the agents' tokens may write."""

    def __init__(
        self,
        engine: MetadataEngine,
        acceptance: Acceptance,
        services: Services,
        scope: tuple[bytes, ...],
        chance: Random,
    ) -> None:
        self._engine = engine
        self._acceptance = acceptance
        self._trust = acceptance.trust
        self._services = services
        self._scope = scope
        self._chance = chance

    def routes(self) -> list[web.RouteDef]:
        handler = signed_handler(self._trust, self.admit, check_version=_check_version, kind=ServerKind.AGENT)
        return [web.post(routes.CLUSTER_AGENT, handler)]

    async def admit(self, signed: SignedRequest) -> web.Response:
        message, by, cluster = messages.decode(signed.body, AgentRequest), signed.by, self._acceptance.cluster
        signed.require(message.node_id)
        cluster.require_same(ServerKind.AGENT, message.cluster_id, message.epoch)
        self._acceptance.require(by, signed.request.remote or "")
        if await self._acceptance.admit(by):
            log.info(event("volume agent admitted", node=by.node, host=message.host))
        # Its plugin may fail to start.
        await self._services.expect(Service(AGENT, message.host, message.host, "", node=by.node))
        token = ""
        if self._engine.read(partial(self._has_token, message)):
            await extend_token(self._engine, message.token_id, self._trust.clock.wall_ns())
        else:
            token, record = await self._engine.transact(partial(change_tree, partial(self._replace_token, message)))
            log.info(event("token created", token=record.id, rights=record.rights, agent=by.node, host=message.host))
        answer = AgentAnswer(cluster.id, cluster.epoch, token, self._trust.root.first.name, self._trust.key_for(by))
        return answer_json(answer)

    def _has_token(self, message: AgentRequest, txn: ReadTxn) -> bool:
        known = find_token(txn, message.token_id) if message.token_id else None
        wanted = message.node_id, message.token_digest, self._scope
        return known is not None and (known.agent, known.digest.hex(), known.path) == wanted

    def _replace_token(self, message: AgentRequest, txn: Txn) -> tuple[str, TokenRecord]:
        if txn.get(keys.admitted(NodeId(message.node_id))) is None:
            raise Unproven(f"volume agent {message.node_id} was just revoked or forgotten")
        delete_tokens_of(txn, message.node_id)
        now_ns = self._trust.clock.wall_ns()
        name = f"volume agent {message.node_id[:8]} on {message.host}"
        now_s = now_ns // 10**9
        wanted = TokenRecord("", b"", Rights.WRITE, self._scope, now_s, now_s + _TOKEN_LIFE_S, name)
        return insert_token(txn, replace(wanted, agent=message.node_id), self._chance, now_ns)


async def extend_token(engine: MetadataEngine, token_id: str, now_ns: int) -> None:
    """Postpone the expiry of a token whose host has reported, if it is an agent's."""
    expires_s = now_ns // 10**9 + _TOKEN_LIFE_S

    def find_due(txn: ReadTxn) -> TokenRecord | None:
        token = find_token(txn, token_id)
        return token if token and token.agent and abs(expires_s - (token.expires_s or 0)) > _EXTEND_AFTER_S else None

    def extend(txn: Txn) -> None:
        if (token := find_due(txn)) is not None:
            put_token(txn, replace(token, expires_s=expires_s))

    if engine.read(find_due) is not None:
        await engine.transact(extend)


def _check_version(peer: messages.Introduction, _: Signed | None) -> None:
    require_protocol(ServerKind.AGENT, peer.protocol, peer.version)
