"""The exporter: its settings, its components, and their startup and shutdown order."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import ClassVar, Final, NamedTuple

from aiohttp import web

from dfslib.config import ConfigError, load_for
from dfslib.export.app import make_app
from dfslib.export.changes import Changes
from dfslib.export.deduplication import Deduplicator
from dfslib.export.fences import Fences
from dfslib.export.folder import Folder
from dfslib.export.locks import Clients
from dfslib.export.readers import Readers
from dfslib.export.reading import FileReader
from dfslib.export.registration import Registration
from dfslib.export.services import Export, Services, Uploads
from dfslib.export.syncs import ROUND_S
from dfslib.export.tunnels import Tunnels
from dfslib.export.watches import Watches
from dfslib.model import ServerKind
from dfslib.peer.enrolment.key_ring import KeyRing
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.peer.enrolment.trust import Trust
from dfslib.peer.enrolment.volume import Volume
from dfslib.runtime.hangup import Rereads
from dfslib.runtime.jobs import Jobs
from dfslib.runtime.own_address import Addresses
from dfslib.runtime.ports import Ports
from dfslib.runtime.secret_file import read_secrets
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tasks import Tasks
from dfslib.runtime.tls import NO_FILES, ClientTls, TlsFiles
from dfslib.security.keys import root_of
from dfslib.transfer.browsers import HostNames
from dfslib.transfer.cors import Origins
from dfslib.transfer.peer_session import open_peer_session
from dfslib.wire.exporters import Relay
from dfslib.wire.versions import Role

_DISK_THREADS: Final = 16


class FolderSpec(NamedTuple):
    """A local folder `root` to export at `path` in the DFS tree. `is_writable` lets clients change it."""

    root: Path
    path: bytes
    is_writable: bool


@dataclass(frozen=True)
class Settings:
    """An exporter's `DFS_*` variables, parsed."""

    folders: Sequence[FolderSpec]
    state: Path
    namenode_urls: str
    addresses: Addresses
    allowed_hosts: tuple[str, ...] = ()
    cors_origins: tuple[str, ...] = ()
    secrets: tuple[bytes, ...] | None = field(default=None, repr=False)
    secret_file: str = ""
    tls: TlsFiles = NO_FILES
    relay: Relay = "auto"
    token: str | Path | None = field(default=None, repr=False)

    @classmethod
    def from_env(cls, env: Mapping[str, str]) -> Settings:
        """Parse the exporter's environment variables. Raises ConfigError."""
        values = load_for("exporter", env)
        roots: tuple[Path, ...] = values["DFS_EXPORT_ROOT"]
        paths: tuple[tuple[str, bool], ...] = values["DFS_EXPORT_PATH"]
        if len(roots) != len(paths):
            raise ConfigError("DFS_EXPORT_PATH must have as many lines as DFS_EXPORT_ROOT")
        places = zip(roots, paths, strict=True)
        folders = [FolderSpec(root.resolve(), os.fsencode(path), writable) for root, (path, writable) in places]
        state = (values["DFS_EXPORT_STATE"] or _own_state(folders, env)).resolve()
        _check(folders, state)
        _require_no_planted_link(roots, folders)
        tls = TlsFiles.of(values)
        return cls(
            folders=folders,
            state=state,
            namenode_urls=values["DFS_NAMENODE_URL"],
            addresses=Addresses.of(values, env, tls.scheme),
            allowed_hosts=values["DFS_ALLOWED_HOSTS"] or (),
            cors_origins=values["DFS_CORS_ORIGINS"] or (),
            secrets=values["DFS_SECRET_FILE"],
            secret_file=env.get("DFS_SECRET_FILE", ""),
            tls=tls,
            relay=values["DFS_EXPORT_RELAY"],
            token=values["DFS_TOKEN"] or values["DFS_TOKEN_FILE"],
        )


def _own_state(folders: Sequence[FolderSpec], env: Mapping[str, str]) -> Path:
    """Return the default state directory, which depends on the exported folders so that each process has its own."""
    about = b"\0".join(part for one in folders for part in (os.fsencode(one.root), one.path))
    home = Path(env.get("XDG_STATE_HOME") or Path.home() / ".local/state")
    return home / "dfs" / f"export-{blake2b(about, digest_size=8).hexdigest()}"


def _require_no_planted_link(roots: Sequence[Path], folders: Sequence[FolderSpec]) -> None:
    """Raise ConfigError if the path to a folder goes through a symlink that clients could have created."""
    pending = [root.absolute() for root in roots]
    seen: set[Path] = set()
    while pending:
        current = pending.pop()
        for link in {one.parent.resolve() / one.name for one in (current, *current.parents) if one.is_symlink()} - seen:
            if any(folder.is_writable and link.is_relative_to(folder.root) for folder in folders):
                raise ConfigError(f"{link} is a symlink inside a writable export: specify its target instead")
            seen.add(link)
            pending.append(link.parent / link.readlink())


def _check(folders: Sequence[FolderSpec], state: Path) -> None:
    """Raise ConfigError if an export is /, contains the state directory, or is nested in another export."""
    paths = [one.path for one in folders]
    for root, path, _ in folders:
        if root == Path("/"):
            raise ConfigError("cannot export /, which would expose this machine's keys and devices: choose a folder")
        if state.is_relative_to(root):
            raise ConfigError(
                f"{state} holds this exporter's key and is inside an exported folder: "
                "choose another directory with --data-dir or DFS_EXPORT_STATE"
            )
        if any(other == path or other.startswith(path + b"/") for other in paths if other is not path):
            raise ConfigError(f"{os.fsdecode(path)} cannot contain another export: use separate paths")


class ExportNode:
    """The exporter server, which server.py runs for `DFS_NODE_CLASS=export_node.ExportNode`."""

    role: ClassVar[Role] = Role.DATANODE
    """Clients treat it like a datanode: they are redirected to it for files."""
    event_loop: ClassVar[str] = "asyncio"
    """uvloop has no sendfile."""

    def __init__(self, settings: Settings, ports: Ports = SYSTEM) -> None:
        self._settings: Final = settings
        self._ports: Final = ports
        self._tls: Final = ClientTls(settings.tls)
        self._secret: Final = root_of(*settings.secrets) if settings.secrets is not None else None
        self._registration: Registration | None = None
        self._trust: Trust | None = None
        self._protocol: Callable[[], asyncio.Protocol]

    @classmethod
    def from_env(cls, env: Mapping[str, str], ports: Ports = SYSTEM) -> ExportNode:
        """Create an exporter from its environment variables. Raises ConfigError."""
        return cls(Settings.from_env(env), ports)

    def app(self) -> web.Application:
        """Build the HTTP application. Its startup raises ForeignVolume or OSError if a folder is unusable."""
        settings = self._settings
        addresses = settings.addresses
        return make_app(
            self._services,
            lambda: self.is_offered,
            HostNames(settings.allowed_hosts, lambda: (addresses.url, addresses.public_url)),
            Origins(settings.cors_origins, allows_signed_reads=True),
            self._ports.clock.monotonic_s,
        )

    def serve_own_connections(self, protocol: Callable[[], asyncio.Protocol]) -> None:
        self._protocol = protocol

    @property
    def is_offered(self) -> bool:
        """Whether the namenode has registered the exports."""
        return self._registration is not None and self._registration.offered.is_set()

    async def until_ready(self) -> None:
        """Wait until the namenode has registered the exports."""
        assert self._registration is not None
        await self._registration.offered.wait()

    async def run_while_serving(self) -> None:
        """Send heartbeats until cancelled. Raises DfsError if a folder cannot be exported at its path."""
        assert self._registration is not None
        await self._registration.run()

    async def before_stop(self) -> None:
        if self._registration is not None:
            await self._registration.leave()

    def rereads(self) -> Rereads:
        own = {"secrets": self._read_secrets} if self._secret is not None else {}
        return {**self._tls.rereads(), **own}

    def _read_secrets(self) -> None:
        if self._trust is not None:
            self._trust.install_secrets(read_secrets(self._settings.secret_file))

    @asynccontextmanager
    async def _services(self) -> AsyncIterator[Services]:
        settings, ports = self._settings, self._ports
        clock, chance, disk, executor = ports.clock, ports.chance, ports.disk, ports.executor
        async with AsyncExitStack() as stack:
            identity = await asyncio.to_thread(
                partial(Volume.open, settings.state, chance, disk, kind=ServerKind.EXPORTER)
            )
            stack.callback(identity.close)
            exports, jobs = [], Jobs()
            for root, path, is_writable in settings.folders:
                notes_owners = is_writable and os.geteuid() != 0
                folder = await asyncio.to_thread(Folder, os.fsencode(root), disk, executor, notes_owners=notes_owners)
                stack.callback(folder.close)
                changes = None
                if is_writable:
                    name = f"verifier-{blake2b(os.fsencode(root) + path, digest_size=8).hexdigest()}"
                    changes = Changes(folder, disk, executor, settings.state / name)
                    stack.push_async_callback(asyncio.to_thread, changes.syncs.close)
                    jobs.add(name, partial(asyncio.to_thread, changes.syncs.sync_idle), every_s=ROUND_S)
                exports.append(Export(path, folder, changes))
            # Closed before the folders, which waits for running reads.
            pool = stack.enter_context(executor.pool(_DISK_THREADS, "disk"))
            tasks = Tasks()
            stack.push_async_callback(tasks.close)
            jobs.start(tasks)
            ring = await asyncio.to_thread(KeyRing, identity.root, disk)
            trust = self._trust = Trust(identity, ring, self._secret, clock.monotonic_s, chance)
            watches = Watches(clock.monotonic_s, executor)
            stack.callback(watches.close)
            session = await stack.enter_async_context(open_peer_session(tls=self._tls))
            namenode = NamenodeClient(session, settings.namenode_urls, trust, settings.token)
            tunnels = Tunnels(session, self._protocol)
            stack.push_async_callback(tunnels.close)
            self._registration = Registration(
                namenode, identity, exports, settings.addresses, ports, watches, settings.relay, tunnels
            )
            deduplicator = Deduplicator()
            stack.push_async_callback(deduplicator.close)
            clients = Clients(executor)
            stack.callback(clients.close)
            reading = FileReader(pool, clock.monotonic_s, disk)
            stack.callback(reading.close)
            yield Services(
                exports,
                trust,
                Readers(namenode.check_reader, clock.monotonic_s),
                Fences(namenode.check_reader),
                disk,
                pool,
                deduplicator,
                Uploads(disk, executor),
                reading,
                clients,
                watches,
                lambda: chance.randbytes(16).hex(),
            )
