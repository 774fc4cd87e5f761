"""One server in the foreground, for `dfs namenode`, `dfs datanode` and `dfs export`: their options are names for the
variables that server.py reads, which hold for what is not given."""

from __future__ import annotations

import argparse
import contextlib
import os
import re
from collections.abc import Mapping
from typing import Final

from dfslib.cli import interruption
from dfslib.cli.arguments import nonempty, whole_number
from dfslib.cli.commands import require_extra
from dfslib.cli.invocation import Invocation
from dfslib.config import ConfigError, load_for
from dfslib.server_urls import DEFAULT_PORT, full_urls, is_local_url, server_url

HERE: Final = "127.0.0.1"
_REFRESH_S: Final = 1.0
_CLASSES: Final = {
    "namenode": "dfslib.namenode.node.NameNode",
    "datanode": "dfslib.datanode.node.DataNode",
    "exporter": "dfslib.export.node.ExportNode",
}


def is_here(url: str) -> bool:
    """Whether it leads to this machine, by a name that only this one has for itself."""
    try:
        return all(map(is_local_url, full_urls(url)))
    except ValueError:  # which the variable's own check says
        return True


def add_server_options(parser: argparse.ArgumentParser, port: int, what: str) -> None:
    """`port`: the default. `what`: is kept in the folder."""
    parser.add_argument("--data-dir", metavar="DIR", type=nonempty, help=f"folder of the {what}; a missing one is made")
    parser.add_argument("--port", type=whole_number(1, 65535), help=f"port to listen on (default: DFS_PORT, or {port})")
    parser.add_argument(
        "--host", type=nonempty, help=f"address to listen on; 0.0.0.0 is for others too (default: DFS_HOST, or {HERE})"
    )


def with_login(env: Mapping[str, str], *, refresh: bool = True) -> dict[str, str]:
    """Add the user's stored login to a server's variables, so that an administrator's new server needs no approval.

    `refresh`: first make a request as a client, which gets a missing or stale login from the local Docker engine.
    """
    from dfslib.client.namenode import HttpNameNode
    from dfslib.runtime.shown_token import ShownToken

    urls = full_urls(env["DFS_NAMENODE_URL"])
    if not ShownToken(None, urls).is_stored:
        return dict(env)
    if refresh and not env.get("DFS_SECRET_FILE"):
        # The server itself reports a namenode that is away, or that makes it wait for an approval.
        with contextlib.suppress(OSError), HttpNameNode(",".join(urls), _REFRESH_S) as namenode:
            namenode.exists("/")
    token = ShownToken(None, urls).text()
    return {**env, "DFS_TOKEN": token} if token else dict(env)


def serve(
    role: str,
    args: argparse.Namespace,
    options: Mapping[str, tuple[str, str | None]],
    invocation: Invocation,
    **defaults: str,
) -> None:
    """Run until Ctrl-C or SIGTERM. `options`: by variable the option that stands for it, and its value or None.
    `defaults`: of variables that are neither given nor set."""
    require_extra(role, "server")
    from dfslib.runtime.server import run  # a tenth of a second, which `namenode open` does not take

    port = None if args.port is None else str(args.port)
    options = {"DFS_HOST": ("--host", args.host), "DFS_PORT": ("--port", port), **options}
    env = {
        "DFS_HOST": HERE,
        "DFS_PORT": str(DEFAULT_PORT),
        "DFS_LOG_LEVEL": "WARNING",
        **defaults,
        **{name: value for name, value in os.environ.items() if value},
        **{name: value for name, (_, value) in options.items() if value is not None},
        "DFS_NODE_CLASS": _CLASSES[role],
    }
    try:
        load_for("server", env)
        load_for(role, env)
    except ConfigError as error:
        invocation.complain(_as_typed(str(error), options))
        raise SystemExit(2) from error
    if role != "namenode":
        env = with_login(env, refresh=role == "exporter")
    url = server_url(env["DFS_HOST"], env["DFS_PORT"], "https" if env.get("DFS_TLS_CERT") else "http")

    def tell() -> None:
        with contextlib.suppress(OSError):  # it serves also where nobody is to be told
            os.write(1, f"the {role} serves at {url}, until Ctrl-C\n".encode())

    interruption.leave_to_python()
    status = run(env, "dfs", tell)
    if status:
        raise SystemExit(status)


def _as_typed(complaint: str, options: Mapping[str, tuple[str, str | None]]) -> str:
    """A ConfigError, which begins with a variable. Who has given its option need not know of that."""
    name = re.split(r"\W", complaint, maxsplit=1)[0]
    if name not in options:
        return complaint
    option, value = options[name]
    return f"{option}: {complaint if value is None else complaint.removeprefix(f'{name}=')}"
