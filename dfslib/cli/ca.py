"""`dfs ca`."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Final

from dfslib.cli.arguments import local_path, nonempty, whole_number
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation

_DAYS: Final = 825
"""The most that some systems take for a server's certificate (support.apple.com/103769)."""
_DAYS_MAX: Final = 3650


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        choices=("init", "issue"),
        metavar="init|issue",
        help="make a CA of your own; have it sign a certificate, which is made with its key",
    )
    parser.add_argument(
        "names", metavar="NAME", nargs="*", type=nonempty, help="issue: host names, *.example.org, IP addresses"
    )
    parser.add_argument("--dir", metavar="DIR", type=local_path, default=Path("ca"), help="of the CA (default: ./ca)")
    parser.add_argument(
        "--out",
        metavar="PREFIX",
        type=nonempty,
        help="issue: the files are PREFIX.crt and PREFIX.key (default: the first name, in the CA's directory)",
    )
    parser.add_argument(
        "--days", metavar="N", type=whole_number(1, _DAYS_MAX), help=f"issue: good for so long (default: {_DAYS})"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.cli import private_ca  # help and bad usage do not take the time

    if args.action == "init":
        if args.names or args.out or args.days:
            invocation.complain("NAME, --out and --days are for: dfs ca issue")
            raise SystemExit(2)
        invocation.line(f"made: {private_ca.make(args.dir)}")
        return
    if not args.names:
        invocation.complain("a certificate for which names? dfs ca issue NAME...")
        raise SystemExit(2)
    try:
        names = private_ca.parse_names(args.names)
    except ValueError as error:
        invocation.complain(str(error))
        raise SystemExit(2) from error
    prefix = args.out or str(args.dir / args.names[0].replace("*", "_").replace(":", "_"))
    for path in private_ca.issue(args.dir, names, prefix, args.days or _DAYS):
        invocation.line(f"made: {path}")


COMMAND = Command(
    examples="""\
  dfs ca init
  dfs ca issue namenode localhost 127.0.0.1
  dfs ca issue '*.nodes.example.org' 10.0.0.7 --out /etc/dfs/server --days 90

Servers show the certificate with DFS_TLS_CERT and DFS_TLS_KEY; servers and clients believe it with
DFS_TLS_CA=ca/ca.crt. Its names are those that clients use: servers know one another by the CA, wherever they
are. So give certificates to servers of the cluster alone. The key of the CA, ca/ca.key, is needed for new
certificates only: keep it away from the servers.""",
    configure=_configure,
    run=_run,
    needs_cluster=False,
)
