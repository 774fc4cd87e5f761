"""`dfs volume-plugin`: serve Docker volumes on this host from DFS directories."""

from __future__ import annotations

import argparse
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dfslib.cli.arguments import local_path
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import remote_path
from dfslib.errors import DfsError
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import configure_logging
from dfslib.wire.volumes import DEFINITIONS, plain_directory

if TYPE_CHECKING:
    from dfslib.mount.process.mounts import MountSettings

_ENGINE_SOCKET: Final = "/var/run/docker.sock"


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--socket",
        type=local_path,
        default=Path("/run/docker/plugins/dfs.sock"),
        help="plugin socket; its file name sets the driver's name (default: /run/docker/plugins/dfs.sock)",
    )
    parser.add_argument(
        "--folder",
        type=local_path,
        default=Path("/var/lib/dfs-volumes"),
        help="state directory (default: /var/lib/dfs-volumes)",
    )
    parser.add_argument(
        "--definitions",
        metavar="PATH",
        type=remote_path,
        default=DEFINITIONS,
        help=f"directory in DFS whose writers may define volumes, the same on all hosts (default: {DEFINITIONS})",
    )
    parser.add_argument(
        "--engine",
        metavar="SOCKET",
        help=f"socket of the Docker engine that uses the plugin (default: DOCKER_HOST, or {_ENGINE_SOCKET})",
    )
    parser.add_argument("--mount-process", help=argparse.SUPPRESS)
    parser.add_argument("--in-agent", action="store_true", help=argparse.SUPPRESS)  # stdin is the socket
    parser.add_argument("--check", action="store_true", help="only check the options")
    parser.add_argument("-o", dest="options", metavar="OPTION,...", action="append", default=[], help="mount options")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.volumes.folder import Folder  # like the imports below, it needs the packages of the `mount` extra

    if os.geteuid() != 0:
        invocation.complain("the volume plugin must run as root, because it mounts volumes for containers")
        return
    folder, engine_socket = Folder(args.folder.absolute()), _engine_socket(args.engine)
    options = [f"-o{option}" for option in args.options if option]
    defaults = _mount_settings(invocation.url, folder.path, options)
    if defaults.ca is not None:
        os.environ["DFS_TLS_CA"] = str(defaults.ca)  # every connection reads the CA from the environment
    configure_logging("INFO")
    if args.mount_process:
        from dfslib.volumes.mount_process import run_mount_process

        run_mount_process(folder, args.mount_process, defaults, engine_socket)
        return
    from dfslib.volumes.cluster import Cluster
    from dfslib.volumes.serving import PluginSettings, run_plugin

    command = [*command_of("dfs"), "--url", invocation.url, "volume-plugin", "--folder", str(folder.path), *options]
    command += ["--engine", str(engine_socket), "--mount-process"]
    cluster = Cluster(defaults.url, defaults.token, _definitions(args.definitions))
    if args.check:
        return
    listener = None
    if args.in_agent:
        import socket

        from dfslib.volumes.agent.layout import HOST_ROOT

        cluster, listener = cluster._replace(host_root=HOST_ROOT), socket.socket(fileno=os.dup(0))
    try:
        run_plugin(PluginSettings(cluster, args.socket, engine_socket, folder, command, listener))
    except DfsError as error:
        invocation.complain(str(error))


def _mount_settings(url: str, folder: Path, options: list[str]) -> MountSettings:
    """Return the settings of every volume's mount. It waits out any outage, unless `options` set a timeout."""
    from dfslib.cli import mount

    try:
        return mount.parse_settings(mount.build_parser().parse_args(["-ohard", *options, str(folder), url]))
    except ValueError as error:
        raise UsageError(str(error)) from None


def _definitions(path: str) -> str:
    try:
        return plain_directory(f"/{path}")
    except ValueError as error:
        raise UsageError(f"--definitions {error}") from None


def _engine_socket(given: str | None) -> Path:
    if given is None:
        host = os.environ.get("DOCKER_HOST", "")
        given = host if host.startswith("unix://") else _ENGINE_SOCKET
    path = given.strip().removeprefix("unix://")
    if not path or "://" in path:
        raise UsageError(f"--engine {given!r}: give the path of a Unix socket, such as {_ENGINE_SOCKET}")
    return Path(path).absolute()


COMMAND = Command(
    examples="""\
  dfs --url http://10.0.0.1:8180/ volume-plugin
  docker volume create -d dfs -o subdir=/projects web
  docker volume create -d dfs -o size=10G -o uid=999 db
  docker volume create -d dfs -o access=shared uploads
  docker volume create -d dfs -o token_file=/etc/dfs/web.token web
  docker run -v web:/data alpine ls /data

The plugin's own token must be able to write --definitions. It comes from -o token_file=FILE, DFS_TOKEN,
DFS_TOKEN_FILE or dfs login, and also mounts the volumes that have no token_file. See dfs volume for the options.""",
    configure=_configure,
    run=_run,
)
