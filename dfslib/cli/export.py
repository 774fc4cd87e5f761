"""`dfs export`."""

from __future__ import annotations

import argparse
import errno
import os
import re
import socket
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.cli.arguments import nonempty, whole_number
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.servers import HERE, add_server_options, is_here, serve
from dfslib.config import parse_tree_paths
from dfslib.server_urls import full_urls

PORT: Final = 8190
_PORTS: Final = 100
_EXPORT: Final = re.compile(r"(?P<folder>.+?)=(?P<path>/.*)", re.DOTALL)
_MODE: Final = re.compile(r"[:,](ro|rw|wr|r|w)/?\Z", re.IGNORECASE)


class Folder(NamedTuple):
    """`folder` of this machine is to be `path` in the tree."""

    folder: str
    path: str


def _word(text: str) -> Folder | str | int:
    """A folder with its path, a port, or else a host."""
    if text.isdigit():
        return whole_number(1, 65535)(text)
    return folder_of(text) if "=" in text else nonempty(text)


def folder_of(text: str) -> Folder:
    """For argparse: `./photos=/machines/alice/photos`."""
    found = _EXPORT.fullmatch(text)
    if found is None:
        raise argparse.ArgumentTypeError(f"{text!r} is not FOLDER=/path, such as ./photos=/machines/alice/photos")
    if (mode := _MODE.search(found["path"])) and mode[0] not in (":ro", ":rw"):
        raise argparse.ArgumentTypeError(f"{text!r} would be a name with {mode[0]!r} in it: write :ro or :rw")
    folder = Path(found["folder"])
    if "\n" in f"{folder.absolute()}{found['path']}":
        raise argparse.ArgumentTypeError(f"{text!r}: neither the folder nor its path can have a newline in it")
    try:
        parse_tree_paths(found["path"])
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{found['path']!r} {error}") from None
    if not folder.is_dir():
        raise argparse.ArgumentTypeError(f"{folder}: there is no such directory")
    return Folder(str(folder.absolute()), found["path"])


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "words",
        metavar="FOLDER=/path",
        type=_word,
        nargs="+",
        help="a folder of this machine, and where it is to be in the tree; behind the last one the namenode's "
        "HOST [PORT], as for dfs mount",
    )
    add_server_options(parser, PORT, "exporter's key, by which the namenode knows it again")
    parser.add_argument(
        "--public-url", metavar="URL", type=nonempty, help="to which clients are sent (default: this machine's address)"
    )
    parser.add_argument(
        "--relay",
        action="store_true",
        help="have clients read through the namenode, and listen for no other machine (default: through the namenode "
        "where that cannot reach this machine)",
    )


def variables_of(folders: Sequence[Folder]) -> dict[str, str]:
    return {
        "DFS_EXPORT_ROOT": "\n".join(one.folder for one in folders),
        "DFS_EXPORT_PATH": "\n".join(one.path for one in folders),
    }


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    folders = list(takewhile(lambda word: isinstance(word, Folder), args.words))
    namenode: str
    match args.words[len(folders) :]:
        case [] if folders:
            namenode = os.environ.get("DFS_NAMENODE_URL") or invocation.url
        case [str(hosts)] if folders:
            namenode = hosts
        case [str(hosts), int(their_port)] if folders:
            namenode = ",".join(full_urls(hosts, their_port))
        case _:
            invocation.complain("what is to be where? dfs export FOLDER=/path... [HOST [PORT]]")
            raise SystemExit(2)
    options = {
        **{name: ("FOLDER=/path", value) for name, value in variables_of(folders).items()},
        "DFS_EXPORT_STATE": ("--data-dir", args.data_dir),
        "DFS_NAMENODE_URL": ("HOST", namenode),
        "DFS_PUBLIC_URL": ("--public-url", args.public_url),
        "DFS_EXPORT_RELAY": ("--relay", "always" if args.relay else None),
    }
    host = host_for(namenode, "always" if args.relay else os.environ.get("DFS_EXPORT_RELAY"))
    port = free_port(args.host or os.environ.get("DFS_HOST") or host)
    serve("exporter", args, options, invocation, DFS_PORT=str(port), DFS_HOST=host)


def host_for(namenode: str, relay: str | None) -> str:
    """Where to listen unless that is said. `relay`: as DFS_EXPORT_RELAY."""
    return HERE if relay == "always" or is_here(namenode.partition(",")[0]) else "0.0.0.0"


def free_port(host: str) -> int:
    """The first one that nobody has: several exporters may be on one machine. Raises OSError."""
    for port in range(PORT, PORT + _PORTS):
        if not _claim(port):
            continue
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError:
                continue
            return port
    raise OSError(errno.EADDRINUSE, f"no port from {PORT} on is free: name one with --port or DFS_PORT")


def _claim(port: int) -> bool:
    """Whether no other exporter is about to listen there. What says so ends with this process (unix(7), abstract)."""
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0dfs-exporter-{port}")
    except OSError:
        claim.close()
        return False
    claim.detach()
    return True


COMMAND = Command(
    examples="""\
  dfs export ./photos=/machines/alice/photos 10.0.0.1
  dfs export ./photos=/machines/alice/photos 10.0.0.1 8280
  dfs export ~/music=/music /srv/films=/films:rw --port 9000

Everybody who uses the tree sees the files, and reads them where they are: nothing is copied. Others change them only
where the path ends in :rw. What is changed here is seen at once. While this does not run, they cannot be read; it may
come back with another address. It listens on all addresses where the namenode is on another machine: others read
there. Where the namenode cannot reach it, as behind NAT, they read through the namenode.

dfs adopt copies files that are to outlive this machine into DFS.""",
    configure=_configure,
    run=_run,
)
