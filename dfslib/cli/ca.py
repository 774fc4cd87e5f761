"""The `dfs ca` command: create a private CA and issue server certificates."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Final

from dfslib.cli.arguments import local_path, nonempty, whole_number
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError

_DAYS: Final = 825
"""The longest validity that Apple systems accept for a server certificate (support.apple.com/103769)."""
_DAYS_MAX: Final = 3650


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        choices=("init", "issue"),
        metavar="init|issue",
        help="init: create a private CA; issue: create a key and a certificate signed by the CA",
    )
    parser.add_argument(
        "names", metavar="NAME", nargs="*", type=nonempty, help="issue: host names, *.example.org, IP addresses"
    )
    parser.add_argument(
        "--dir", metavar="DIR", type=local_path, default=Path("ca"), help="CA directory (default: ./ca)"
    )
    parser.add_argument(
        "--out",
        metavar="PREFIX",
        type=nonempty,
        help="issue: write PREFIX.crt and PREFIX.key (default: the first name, in the CA's directory)",
    )
    parser.add_argument(
        "--days", metavar="N", type=whole_number(1, _DAYS_MAX), help=f"issue: days of validity (default: {_DAYS})"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.cli import private_ca  # imported late to keep --help fast

    if args.action == "init":
        if args.names or args.out or args.days:
            raise UsageError("NAME, --out and --days apply only to: dfs ca issue")
        invocation.line(f"created: {private_ca.make(args.dir)}")
        return
    if not args.names:
        raise UsageError("missing host names; usage: dfs ca issue NAME...")
    try:
        names = private_ca.parse_names(args.names)
    except ValueError as error:
        raise UsageError(str(error)) from error
    prefix = args.out or str(args.dir / args.names[0].replace("*", "_").replace(":", "_"))
    for path in private_ca.issue(args.dir, names, prefix, args.days or _DAYS):
        invocation.line(f"created: {path}")


COMMAND = Command(
    examples="""\
  dfs ca init
  dfs ca issue namenode localhost 127.0.0.1
  dfs ca issue '*.nodes.example.org' 10.0.0.7 --out /etc/dfs/server --days 90

Give the certificate to servers with DFS_TLS_CERT and DFS_TLS_KEY. Servers and clients trust it with
DFS_TLS_CA=ca/ca.crt. List the names that clients connect to. Servers accept any certificate from this CA as a peer,
whatever its names, so issue certificates only to the cluster's servers. The CA's key, ca/ca.key, is needed only to
issue certificates: keep it off the servers.""",
    configure=_configure,
    run=_run,
    needs_cluster=False,
)
