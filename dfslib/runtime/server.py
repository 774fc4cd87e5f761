"""Run the node that DFS_NODE_CLASS names, configured by the DFS_* environment variables.

--new-cluster is the same as DFS_NEW_CLUSTER=true.

The node can be any importable class with from_env(env) and app(); see dfslib.runtime.serving.Node.
Exit status: 0 after SIGTERM or Ctrl-C, 1 if the node cannot start, 2 for an invalid variable.
"""

from __future__ import annotations

import argparse
import importlib
import os
import sys
from collections.abc import Callable, Mapping
from typing import Final

from dfslib.config import ConfigError, load_for
from dfslib.errors import DfsError
from dfslib.runtime.checkout import import_also
from dfslib.runtime.logs import configure_logging
from dfslib.runtime.server_signals import ServerSignals
from dfslib.runtime.serving import RestartProcess, serve
from dfslib.runtime.tls import ServerTls, TlsFiles

_HANDSHAKE_COST: Final = 20
"""A TLS handshake costs a server as much as this many requests."""


def load_class(name: str) -> type:
    """Import the class named `module.Class`. The module may be next to server.py. Raises ConfigError."""
    module, _, attribute = name.rpartition(".")
    import_also(module.partition(".")[0])
    try:
        found = getattr(importlib.import_module(module), attribute)
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        raise ConfigError(f"DFS_NODE_CLASS={name!r} cannot be loaded: {error}") from error
    for method in ("from_env", "app"):
        if not callable(getattr(found, method, None)):
            raise ConfigError(f"DFS_NODE_CLASS={name!r} has no {method}()")
    return found  # type: ignore[no-any-return]


def main() -> int:
    """Run `server.py` and return its exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--new-cluster",
        action="store_true",
        help="if the namenode has no metadata, start a new cluster instead of restoring one",
    )
    if parser.parse_args().new_cluster:
        os.environ["DFS_NEW_CLUSTER"] = "true"
    return run(os.environ, "server.py")


def run(env: Mapping[str, str], name: str, on_serving: Callable[[], None] = lambda: None) -> int:
    """Serve the node that `env` configures until SIGTERM or SIGINT, and return the exit status.

    `name` is the prefix of error messages.
    """
    os.umask(0o077)  # other users must not read stored data
    with ServerSignals() as signals:
        return _run(env, name, on_serving, signals)


def _run(env: Mapping[str, str], name: str, on_serving: Callable[[], None], signals: ServerSignals) -> int:
    try:
        settings = load_for("server", env)
        configure_logging(settings["DFS_LOG_LEVEL"], as_json=settings["DFS_LOG_FORMAT"] == "json")
        files = TlsFiles.of(settings)
        most = settings["DFS_LIMIT_REQUESTS"] / _HANDSHAKE_COST
        tls = None if files.certificate is None else ServerTls(files, most)
        node = load_class(settings["DFS_NODE_CLASS"]).from_env(env)  # type: ignore[attr-defined]
    except ConfigError as error:
        print(f"{name}: {error}", file=sys.stderr)  # noqa: T201
        return 2
    try:
        serve(node, settings["DFS_HOST"], settings["DFS_PORT"], settings["DFS_STOP_TIMEOUT"], on_serving, tls, signals)
    except RestartProcess:
        # exec keeps the pid for supervisors, and discards all outdated state in memory.
        signals.restart()
    except (DfsError, OSError) as error:
        print(f"{name}: {error}", file=sys.stderr)  # noqa: T201
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
