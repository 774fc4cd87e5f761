"""`dfs namenode`: runs one by its options, and administers one by a word."""

from __future__ import annotations

import argparse
import os
import sys
import time
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from dfslib.cli import group
from dfslib.cli.arguments import nonempty, whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.key_options import add_key_options, use_key
from dfslib.cli.login import add_setup_code
from dfslib.cli.servers import HERE, add_server_options, is_here, serve
from dfslib.cli.status import describe_metadata
from dfslib.server_urls import DEFAULT_PORT

if TYPE_CHECKING:
    from dfslib.client.results import MetadataState

_SERVED: Final = "the metadata is served already: there is nothing to open"


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        choices=("open", *group.ACTIONS),
        metavar="ls|add|remove|transfer|open",
        nargs="?",
        help="show the namenodes of a group; take one in; have one belong to it no more; have another one lead; have a "
        "namenode that runs serve the metadata in its folder. Without any of these words a namenode is run",
    )
    parser.add_argument(
        "namenode", metavar="ID", nargs="?", type=nonempty, help="remove, transfer: its number; add: ID@HOST:PORT"
    )
    add_json(parser)
    add_setup_code(parser)
    add_key_options(parser, has_data_dir=True)
    add_server_options(parser, DEFAULT_PORT, "metadata")
    parser.add_argument("--replication", metavar="N|all", type=nonempty, help="copies of each block (default: all)")
    parser.add_argument(
        "--new-cluster",
        "--new",
        action="store_true",
        help="without metadata begin a new cluster at once, and restore none; of a group, before the others are there",
    )
    parser.add_argument("--id", type=whole_number(1, 255), help="which of --peers this one is")
    parser.add_argument(
        "--peers",
        metavar="ID@HOST:PORT,...",
        type=nonempty,
        help="all namenodes of a group, this one among them: the cluster goes on while most of them are there. Without "
        "--host it listens where they reach it",
    )
    parser.add_argument(
        "--insecure",
        action="store_true",
        help="with --peers on several machines, without DFS_SECRET_FILE: take whoever comes",
    )
    parser.add_argument("--debug", action="store_true", help="show what it does, and of a group each message's effect")
    parser.add_argument(
        "--force", action="store_true", help="also where datanodes have not shown that it is the newest, or have other"
    )
    parser.add_argument("--yes", action="store_true", help="with --force: do not ask")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.action is None:
        if args.secret_file is not None:
            invocation.complain(
                "--secret-file is for ls, add, remove, transfer and open: a server reads DFS_SECRET_FILE"
            )
            raise SystemExit(2)
        _serve(args, invocation)
        return
    if any((args.port, args.host, args.replication, args.new_cluster, args.peers, args.id)):
        invocation.complain(
            f"options of a namenode that is run do not go with {args.action}: --url says which one is meant"
        )
        raise SystemExit(2)
    use_key(args, invocation)
    if args.action in group.ACTIONS:
        group.run(args, invocation)
        return
    if args.namenode is not None or args.json:
        invocation.complain("dfs namenode open takes no number, and has no JSON")
        raise SystemExit(2)
    before = invocation.namenode.status().metadata
    if not args.force:
        if before.state == "open":
            invocation.line(f"the metadata is served already: {before.detail}" if before.detail else _SERVED)
        else:
            invocation.complain(f"the metadata is not served: {before.detail}")
        return
    if not args.yes and not _agreed(invocation, before):
        return
    after = invocation.namenode.open_metadata(force=True).metadata
    same = (after.restored_until, after.detail) == (before.restored_until, before.detail)
    if before.state == "open" and same:  # what is opened by force is a restore to the last change
        invocation.line(_SERVED)
        return
    for line in describe_metadata(after, time.time()):
        invocation.line(line)
    if after.held:
        invocation.line("Look at the files, at /lost+found and at `dfs fsck`; then `dfs release`.")


def _serve(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.force or args.yes:
        invocation.complain("--force and --yes are for: dfs namenode open")
        raise SystemExit(2)
    given = {
        "DFS_DB_PATH": ("--data-dir", args.data_dir),
        "DFS_REPLICATION": ("--replication", args.replication),
        "DFS_NEW_CLUSTER": ("--new-cluster", "true" if args.new_cluster else None),
        "DFS_NODE_ID": ("--id", None if args.id is None else str(args.id)),
        "DFS_PEERS": ("--peers", args.peers),
        "DFS_INSECURE": ("--insecure", "true" if args.insecure else None),
        "DFS_LOG_LEVEL": ("--debug", "DEBUG" if args.debug else None),
    }
    serve("namenode", args, given, invocation, DFS_HOST=_host(args))


def _host(args: argparse.Namespace) -> str:
    """Where it listens unless it is told: so that the others of its group, if there is one, reach it."""
    from dfslib.config import parse_peer

    try:
        peers = list(map(parse_peer, (args.peers or os.environ.get("DFS_PEERS") or "").split(",")))
        number = args.id or int(os.environ.get("DFS_NODE_ID", ""))
    except ValueError:  # there is no group, or the variable's own check says what is wrong
        return HERE
    if not all(is_here(peer.url) for peer in peers):
        return "0.0.0.0"
    own = next((urlsplit(peer.url).hostname for peer in peers if peer.id == number), None)
    return HERE if own is None or own == "localhost" else own


def _agreed(invocation: Invocation, before: MetadataState) -> bool:
    if not sys.stdin.isatty():
        invocation.complain("namenode open --force asks before it begins; where nobody can be asked, give --yes")
        raise SystemExit(2)
    for line in describe_metadata(before, time.time()):
        invocation.line(line)
    if invocation.confirmed(
        "Serve the metadata of this namenode? What only others have been told of is given up. [y/N] "
    ):
        return True
    invocation.complain("nothing was opened")
    return False


COMMAND = Command(
    examples="""\
  dfs namenode --data-dir ./n1 --port 8180
  dfs namenode --id 1 --port 8180 --peers 1@host1:8180,2@host2:8180,3@host3:8180 --data-dir ./n1
  dfs status                         tells whom the namenode waits for, and why
  dfs namenode ls                    who leads, and how far the others are
  dfs namenode remove 3              it is lost, or to be replaced
  dfs namenode add 3@host4:8180      one that runs with --id 3, --peers and an empty folder
  dfs namenode transfer 2
  dfs namenode open --force

With options it runs in the foreground, until Ctrl-C or SIGTERM. Every DFS_* variable of a namenode holds beside them;
DFS_LOG_LEVEL=INFO shows what it does.

A namenode that was started serves nothing before half of its datanodes have shown that it has not an old copy of its
metadata. With --force it takes what it has for the newest: use it where those that are away will not come back. What
others were told of since becomes files in /lost+found, and nothing is deleted from the datanodes until dfs release.
Of a group that has lost most of its namenodes for good, it has the one that --url names go on alone.""",
    configure=_configure,
    run=_run,
)
