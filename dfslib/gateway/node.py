"""What all gateways share: their settings, their components, and the order of startup and shutdown."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import Any, ClassVar, Final, NamedTuple, Self

from aiohttp import web

from dfslib.config import load_for
from dfslib.gateway.admission import Admission
from dfslib.gateway.downloads import Downloads
from dfslib.gateway.lookups import Lookups
from dfslib.gateway.namenode import TIMEOUT_S, Listener, Namenode
from dfslib.gateway.uploads import Uploads
from dfslib.model import ServerKind
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.peer.blocks.parts import Parts
from dfslib.peer.enrolment.key_ring import KeyRing
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.peer.enrolment.trust import Trust
from dfslib.peer.enrolment.volume import Volume
from dfslib.peer.shortcircuit.reads import LocalBlocks
from dfslib.runtime.hangup import Rereads
from dfslib.runtime.jobs import Jobs
from dfslib.runtime.local_sockets import folders_of_mount
from dfslib.runtime.ports import Ports
from dfslib.runtime.secret_file import read_secrets
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tasks import Tasks
from dfslib.runtime.tls import ClientTls, TlsFiles
from dfslib.security.keys import root_of
from dfslib.transfer.block_client import BlockClient
from dfslib.transfer.http_errors import Handler
from dfslib.transfer.peer_session import open_peer_session
from dfslib.transfer.routing import decide_later


class Cluster(NamedTuple):
    """A gateway's access to the cluster."""

    namenode: Namenode
    lookups: Lookups
    uploads: Uploads
    downloads: Downloads


class GatewayNode:
    """A gateway server. A subclass names its protocol and provides the handler of all requests."""

    protocol: ClassVar[str]
    event_loop: ClassVar[str] = "uvloop"
    read_buffer_bytes: ClassVar[int] = 256 << 10
    """Each upload holds about five times this much outside the shared budget, and clients open dozens."""

    def __init__(self, env: Mapping[str, str], ports: Ports = SYSTEM) -> None:
        self.settings: Final[Mapping[str, Any]] = load_for("gateway", env)
        self.ports: Final = ports
        self._tls = ClientTls(TlsFiles.of(self.settings))
        self._secret_file = env.get("DFS_SECRET_FILE", "")
        self._state: Path = self.settings["DFS_GATEWAY_STATE"] or self._default_state(env)
        self._local_folders = folders_of_mount(env)
        self._trust: Trust
        self._admission: Admission
        self._namenode: Namenode
        self._handle: Handler

    @classmethod
    def from_env(cls, env: Mapping[str, str], ports: Ports = SYSTEM) -> Self:
        """Create a gateway from its environment variables. Raises ConfigError."""
        return cls(env, ports)

    def handler(self, cluster: Cluster) -> Handler:
        raise NotImplementedError

    def _default_state(self, env: Mapping[str, str]) -> Path:
        """Return a directory that no other running gateway of this host has, because it depends on the address."""
        about = "\0".join(str(self.settings[name]) for name in ("DFS_NAMENODE_URL", "DFS_HOST", "DFS_PORT"))
        home = Path(env.get("XDG_STATE_HOME") or Path.home() / ".local/state")
        return home / "dfs" / f"gateway-{blake2b(about.encode(), digest_size=8).hexdigest()}"

    def app(self) -> web.Application:
        """Build the HTTP application. Its startup raises ForeignVolume or OSError if the key cannot be stored."""

        async def handle(request: web.Request) -> web.StreamResponse:
            return await self._handle(request)

        app = web.Application()
        app.router.add_route("*", r"/{path:[\s\S]*}", handle, expect_handler=decide_later)
        app.cleanup_ctx.append(self._running)
        return app

    async def run_while_serving(self) -> None:
        """Keep the gateway admitted, and open its session. Raises ForeignVolume if its key is another cluster's."""
        await self._admission.run(self._namenode.connect)

    async def before_stop(self) -> None:
        await self._admission.leave()

    async def until_ready(self) -> None:
        await self._namenode.opened.wait()

    def rereads(self) -> Rereads:
        def secrets() -> None:
            self._trust.install_secrets(read_secrets(self._secret_file))

        return {**self._tls.rereads(), **({"secrets": secrets} if self._secret_file else {})}

    async def _running(self, _: web.Application) -> AsyncIterator[None]:
        settings, ports = self.settings, self.ports
        urls, monotonic_s, secrets = settings["DFS_NAMENODE_URL"], ports.clock.monotonic_s, settings["DFS_SECRET_FILE"]
        async with AsyncExitStack() as stack:
            opening = partial(Volume.open, self._state, ports.chance, ports.disk, kind=ServerKind.GATEWAY)
            identity = await asyncio.to_thread(opening)
            stack.callback(identity.close)
            ring = await asyncio.to_thread(KeyRing, identity.root, ports.disk)
            self._trust = Trust(identity, ring, secrets and root_of(*secrets), monotonic_s, ports.chance)
            http = await stack.enter_async_context(open_peer_session(tls=self._tls))
            client = NamenodeClient(http, urls, self._trust, settings["DFS_TOKEN"] or settings["DFS_TOKEN_FILE"])
            address = f"{socket.gethostname()}:{settings['DFS_PORT']}"
            self._admission = Admission(client, identity, self.protocol, address)
            blocks = BlockClient(self._tls)
            stack.push_async_callback(blocks.close)
            datanodes = Datanodes(blocks, Parts(), TIMEOUT_S, monotonic_s)
            name = f"{address} ({self.protocol} gateway {identity.node_id[:8]})"
            local = LocalBlocks(self._local_folders, monotonic_s, ports.disk, ports.executor)
            stack.callback(local.close)
            listener = Listener(self._admission, datanodes, local, is_internal=settings["DFS_GATEWAY_INTERNAL"])
            self._namenode = namenode = Namenode(urls, name, self._admission, listener, ports, self._tls)
            stack.push_async_callback(namenode.close)
            tasks = Tasks()
            stack.push_async_callback(tasks.close)
            uploads = Uploads(namenode, datanodes, tasks, ports.chance)
            stack.push_async_callback(uploads.close)
            jobs = Jobs()
            jobs.add("local datanodes", partial(_tick, local), every_s=1)
            jobs.start(tasks)
            downloads = Downloads(namenode, local, datanodes, tasks)
            self._handle = self.handler(Cluster(namenode, Lookups(namenode, tasks), uploads, downloads))
            yield


async def _tick(local: LocalBlocks) -> None:
    local.tick()
