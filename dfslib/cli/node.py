"""The `dfs node` command: list, approve and revoke datanodes."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Final

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.key_options import add_key_options, use_key
from dfslib.cli.login import add_setup_code
from dfslib.cli.sizes import human
from dfslib.cli.status import format_time
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import MemberInfo

_SHORT_ID_LENGTH: Final = 8
"""Length of a datanode id as `dfs status` shows it."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        choices=("ls", "approve", "revoke"),
        metavar="ls|approve|revoke",
        help="ls: list datanodes, including waiting and revoked ones; approve: admit one; revoke: exclude one",
    )
    parser.add_argument(
        "node", metavar="NODE", nargs="?", type=nonempty, help="approve, revoke: datanode id from ls, or its URL"
    )
    parser.add_argument(
        "--force", action="store_true", help="revoke: even if it holds the last replica of a block, which is then lost"
    )
    add_json(parser)
    add_setup_code(parser)
    add_key_options(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    use_key(args, invocation)
    problem = _usage_error(args)
    if problem:
        raise UsageError(problem)
    if args.action == "ls":
        _list(invocation.namenode.datanodes(), invocation, as_json=args.json)
        return
    if args.action == "approve":
        found = invocation.namenode.approve(args.node)
    else:
        found = invocation.namenode.revoke(args.node, force=args.force)
    if args.json:
        invocation.json([node.as_json() for node in found])
    else:
        invocation.line(f"{args.node}: {'approved' if args.action == 'approve' else 'revoked'}")


def _usage_error(args: argparse.Namespace) -> str:
    """Return a usage error message, or "" if the arguments are valid."""
    if args.action == "ls" and args.node is not None:
        return f"too many arguments: {args.node}"
    if args.action != "ls" and args.node is None:
        return f"missing datanode id; usage: dfs node {args.action} ID (see dfs node ls)"
    if args.action != "revoke" and args.force:
        return "--force applies only to: dfs node revoke"
    return ""


def _list(nodes: list[MemberInfo], invocation: Invocation, *, as_json: bool) -> None:
    if as_json:
        invocation.json([node.as_json() for node in nodes])
        return
    if not nodes:
        invocation.line("there are no datanodes")
        return
    rows = [["ID", "STATE", "ROOT KEY", "SINCE", "BLOCKS", "USED", "URL"]]
    for node in nodes:
        state = f"{node.state}, wants to join" if node.asks and node.state != "waiting" else node.state
        since = "-" if node.since is None else format_time(node.since)
        rows.append(
            [node.id[:_SHORT_ID_LENGTH], state, node.root or "-", since, str(node.blocks), human(node.used), node.url]
        )
    invocation.lines(align(rows, "llllrrl"))


COMMAND = Command(
    examples="""\
  dfs node ls
  dfs node approve 3f2a77c1             admit a datanode that is waiting for approval
  dfs node revoke 3f2a77c1              exclude a datanode whose disk or host is compromised

The cluster ignores a revoked datanode, even if its process still runs, and re-replicates its blocks from the others.
It stays excluded until it is approved again. In contrast, dfs forget only removes a stopped datanode from the list,
and it counts as new if it returns. To retire a healthy datanode, run dfs drain and then dfs forget.""",
    configure=_configure,
    run=_run,
)
