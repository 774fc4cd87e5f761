"""`dfs volume-plugin`: serve Docker volumes on this host from DFS directories."""

from __future__ import annotations

import argparse
import errno
import os
import posixpath
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from dfslib.cli.arguments import local_path
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, describe
from dfslib.cli.paths import remote_path
from dfslib.client.namenode import HttpNameNode
from dfslib.errors import DfsError, InvalidArgument, Unavailable
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import configure_logging
from dfslib.runtime.shown_token import token_of_file
from dfslib.volumes.catalog import WAIT_S
from dfslib.volumes.definitions import Definition
from dfslib.volumes.serving import PluginSettings, run_plugin


class _DefinitionsFile:
    """The volume definitions file in DFS; implements `SharedFile`. Each call reconnects to pick up a new token."""

    def __init__(self, connect: Callable[..., HttpNameNode], folder: str) -> None:
        self._connect = connect
        self._folder = folder
        self._path = posixpath.join(folder, "volumes.json")

    def read(self) -> bytes | None:
        try:
            with self._connect() as namenode, suppress(FileNotFoundError):
                return namenode.cat(self._path)
        except (OSError, ValueError) as error:
            raise self._failure(error) from error
        return None

    def replace(self, old: bytes | None, new: bytes) -> bool:
        try:
            with self._connect() as namenode:
                if old is None:
                    namenode.makedirs(self._folder, 0o700, exist_ok=True)
                with namenode.open(self._path, "xb" if old is None else "r+b") as file:
                    if old is not None:
                        if file.read() != old:
                            return False
                        file.seek(0)
                        file.truncate()
                    file.write(new)
        except (OSError, ValueError) as error:
            if isinstance(error, OSError) and error.errno == (errno.EEXIST if old is None else errno.ESTALE):
                return False
            raise self._failure(error) from error
        return True

    def limit(self, volume: Definition, size_bytes: int, *, is_new: bool) -> None:
        try:
            with self._connect(volume.token_file) as namenode:
                _limit(namenode, volume.subdir, size_bytes, is_new=is_new)
        except ConnectionError as error:
            raise Unavailable(describe(error)) from error
        except (OSError, ValueError) as error:
            raise InvalidArgument(f"cannot set the size: {describe(error)}") from error

    def _failure(self, error: OSError | ValueError) -> Unavailable:
        is_refused = isinstance(error, OSError) and error.errno in (errno.EACCES, errno.EPERM, errno.EROFS)
        hint = f"; the volume plugin needs a token that may write {self._folder}" if is_refused else ""
        return Unavailable(describe(error) + hint)


def _limit(namenode: HttpNameNode, directory: str, size_bytes: int, *, is_new: bool) -> None:
    """Create a directory with a quota, which any token may. Changing an existing one takes an admin token."""
    if not namenode.exists(directory):
        namenode.makedirs(posixpath.dirname(directory), exist_ok=True)
        with suppress(FileExistsError):  # another host was faster
            namenode.mkdir_project(directory, size_bytes)
            return
    project = namenode.project_of(directory)
    is_own = project is not None and project.id == namenode.stat(directory).ino
    limit = project.max_bytes if project is not None and is_own else None
    if limit is None or (is_new and limit != size_bytes):
        try:
            namenode.set_quota(directory, size_bytes)
        except PermissionError:
            raise InvalidArgument(
                f"cannot set the size: {directory} already exists, and only an administrator can change its quota; "
                "use `dfs quota set`, or leave out the option `size`"
            ) from None


def _connect(invocation: Invocation, mount_options: list[str], token_file: str = "") -> HttpNameNode:
    """Return a client with the token and the CA that the plugin's mounts use. The cluster need not be running."""
    options = dict(option.partition("=")[::2] for option in ",".join(mount_options).split(","))
    if ca := options.get("tls_ca"):
        os.environ["DFS_TLS_CA"] = str(Path(ca).absolute())
    file = token_file or options.get("token_file")
    token = partial(token_of_file, Path(file).absolute()) if file else invocation.token
    return HttpNameNode(invocation.url, WAIT_S, token=token)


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
        default="/volumes/.docker",
        help="directory in DFS for the volume definitions, the same on all hosts (default: /volumes/.docker)",
    )
    parser.add_argument("-o", dest="options", metavar="OPTION,...", action="append", default=[], help="mount options")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if os.geteuid() != 0:
        invocation.complain("the volume plugin must run as root, because it mounts volumes for containers")
        return
    configure_logging("INFO")
    settings = PluginSettings(invocation.url, args.socket, args.folder.absolute(), args.options, command_of("dfs"))
    try:
        run_plugin(settings, _DefinitionsFile(partial(_connect, invocation, args.options), args.definitions))
    except DfsError as error:
        invocation.complain(str(error))


COMMAND = Command(
    examples="""\
  dfs --url http://10.0.0.1:8180/ volume-plugin
  docker volume create -d dfs -o subdir=/projects web
  docker volume create -d dfs -o size=10G web
  docker volume create -d dfs -o token_file=/etc/dfs/web.token web
  docker run -v web:/data alpine ls /data

The plugin's own token must be able to write --definitions. It comes from -o token_file=FILE, DFS_TOKEN,
DFS_TOKEN_FILE or dfs login, and also mounts the volumes that have no token_file.""",
    configure=_configure,
    run=_run,
)
