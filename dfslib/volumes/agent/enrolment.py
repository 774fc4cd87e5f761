"""Keeps the agent admitted to the cluster, like a gateway, and its token valid."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial
from pathlib import Path

from dfslib.errors import NoToken
from dfslib.peer.enrolment.key_ring import KeyRing
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.peer.enrolment.trust import Trust
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.shown_token import token_of_file
from dfslib.runtime.tls import ClientTls
from dfslib.security.keys import root_of
from dfslib.security.tokens import Token, read_token
from dfslib.transfer.peer_session import open_peer_session
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.wire.agents import AgentRequest

log = logging.getLogger("dfs.agent")


class Enrolment:
    """The agent with the key in `identity`, which keeps its token in `token_file`."""

    def __init__(
        self, identity: Volume, token_file: Path, urls: str, tls: ClientTls, secrets: tuple[bytes, ...] | None,
        ports: Ports,
    ) -> None:  # fmt: skip
        self._identity = identity
        self._token_file = token_file
        self._disk = ports.disk
        ring = KeyRing(identity.root, ports.disk)
        trust = Trust(identity, ring, root_of(*secrets) if secrets else None, ports.clock.monotonic_s, ports.chance)
        self._http = open_peer_session(tls=tls)
        self._namenode = NamenodeClient(self._http, urls, trust)

    async def close(self) -> None:
        await self._http.close()

    async def renew(self, host: str) -> None:
        """Report to the namenode, and store a new token if the old one no longer works. Raises DfsError, OSError."""
        known, token = self._identity, await asyncio.to_thread(self._stored_token)
        request = AgentRequest(
            known.node_id, PROTOCOL_VERSION, VERSION, known.cluster_id, known.epoch, host, token.id, token.digest.hex()
        )
        answer = await self._namenode.admit_agent(request)
        if (answer.cluster_id, answer.epoch) != (request.cluster_id, request.epoch):
            await asyncio.to_thread(known.bind, answer.cluster_id, answer.epoch)
        if answer.token:
            store = partial(self._disk.replace_file, self._token_file, answer.token.encode(), private=True)
            await asyncio.to_thread(store)
            log.info(event("received a token for volumes", node=known.node_id))

    def _stored_token(self) -> Token:
        with contextlib.suppress(NoToken):  # the namenode replaces a missing or damaged one
            if (token := read_token(token_of_file(self._token_file))) is not None:
                return token
        return Token("", b"")
