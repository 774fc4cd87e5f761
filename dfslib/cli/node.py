"""`dfs node`."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Final

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.key_options import add_key_options, use_key
from dfslib.cli.login import add_setup_code
from dfslib.cli.sizes import human
from dfslib.cli.status import moment
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.members import MemberInfo

_LETTERS: Final = 8
"""Of an id, as `dfs status` shows it."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        choices=("ls", "approve", "revoke"),
        metavar="ls|approve|revoke",
        help="show all, with those that wait and those that are kept out; let one in; keep one out from now on",
    )
    parser.add_argument(
        "node", metavar="NODE", nargs="?", type=nonempty, help="approve, revoke: its id as ls shows it, or its URL"
    )
    parser.add_argument(
        "--force", action="store_true", help="revoke: also where it has the last copy of something, which is lost then"
    )
    add_json(parser)
    add_setup_code(parser)
    add_key_options(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    use_key(args, invocation)
    problem = _misused(args)
    if problem:
        invocation.complain(problem)
        raise SystemExit(2)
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
        invocation.line(f"{args.node}: {'let in' if args.action == 'approve' else 'revoked'}")


def _misused(args: argparse.Namespace) -> str:
    """What is wrong with the options, or ""."""
    if args.action == "ls" and args.node is not None:
        return f"too many arguments: {args.node}"
    if args.action != "ls" and args.node is None:
        return f"which datanode? dfs node {args.action} ID; dfs node ls shows them"
    if args.action != "revoke" and args.force:
        return "--force is for: dfs node revoke"
    return ""


def _list(nodes: list[MemberInfo], invocation: Invocation, *, as_json: bool) -> None:
    if as_json:
        invocation.json([node.as_json() for node in nodes])
        return
    if not nodes:
        invocation.line("there are no datanodes")
        return
    rows = [["ID", "STATE", "KEY OF", "SINCE", "BLOCKS", "USED", "URL"]]
    for node in nodes:
        state = f"{node.state}, asks" if node.asks and node.state != "waiting" else node.state
        since = "-" if node.since is None else moment(node.since)
        rows.append([node.id[:_LETTERS], state, node.root or "-", since, str(node.blocks), human(node.used), node.url])
    for line in align(rows, "llllrrl"):
        invocation.line(line)


COMMAND = Command(
    examples="""\
  dfs node ls
  dfs node approve 3f2a77c1             it has no secret, or new datanodes have to wait (DFS_JOIN=approve)
  dfs node revoke 3f2a77c1              its disk was stolen, or somebody else has its host

A revoked datanode is heard no more, gets nothing and is asked for nothing, though its process may run. Its blocks are
copied from the others, and it stays out until it is approved anew. dfs forget is for one that is gone: it strikes it
from the list, and who comes back with its id is taken for a new one. To take one away in peace: dfs drain, then dfs
forget.""",
    configure=_configure,
    run=_run,
)
