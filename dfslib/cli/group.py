"""`dfs namenode ls`, `add`, `remove` and `transfer`: manage a group of namenodes."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Final

from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import GroupState, NamenodeInfo

ACTIONS: Final = ("ls", "add", "remove", "transfer")
_ALONE: Final = "this namenode is not in a group: to form one, restart it with --id and --peers"
_BY_DATABASE: Final = "other namenodes that share this database are standbys: one takes over if the leader stops"


def run(args: argparse.Namespace, invocation: Invocation) -> None:
    """Run `args.action`, which is one of ACTIONS."""
    if problem := _usage_error(args):
        raise UsageError(problem)
    if args.action == "ls":
        _list(args, invocation)
        return
    if args.action == "add":
        number, _, url = args.namenode.partition("@")
        found = invocation.namenode.add_namenode(int(number), url)
        done = "added; it votes once it has caught up"
    elif args.action == "remove":
        found = invocation.namenode.remove_namenode(int(args.namenode))
        done = "removed; its process exits when it learns of the removal"
    else:
        found = invocation.namenode.transfer_leadership(int(args.namenode))
        done = "now the leader"
    if args.json:
        invocation.json([one.as_json() for one in found])
    else:
        invocation.line(f"namenode {args.namenode.partition('@')[0]}: {done}")


def _list(args: argparse.Namespace, invocation: Invocation) -> None:
    status = invocation.namenode.status()
    group, metadata = status.group, status.metadata
    waiting = "" if metadata.state == "open" else f"the metadata is not open: {metadata.detail or metadata.state}"
    if waiting and not group.namenodes:  # a single namenode, or a group that has not formed yet
        invocation.complain(waiting)
    elif args.json:
        invocation.json([one.as_json() for one in group.namenodes])
    else:
        invocation.lines([*describe(group), *([f"warning: {waiting}"] if waiting else [])] or [_ALONE])


def _usage_error(args: argparse.Namespace) -> str:
    """Return a usage error message, or "" if the arguments are valid."""
    if args.action == "ls":
        return f"too many arguments: {args.namenode}" if args.namenode is not None else ""
    number, at, url = (args.namenode or "").partition("@")
    if args.action == "add" and not (number.isdecimal() and url):
        return "missing or invalid namenode; usage: dfs namenode add ID@HOST:PORT"
    if args.action != "add" and (at or not number.isdecimal()):
        return f"missing or invalid id; usage: dfs namenode {args.action} ID (see dfs namenode ls)"
    return ""


def describe(group: GroupState) -> list[str]:
    """Return the table of namenodes and the group's warnings."""
    return [*describe_members(group), *(f"warning: {text}" for text in group.warnings)]


def describe_members(group: GroupState) -> list[str]:
    """Return a table of the namenodes, if there is a group."""
    if not group.namenodes:
        return []
    rows = [["NAMENODE", "ROLE", "TERM", "INDEX", "LAG", "URL"], *(_row(one) for one in group.namenodes)]
    return [*align(rows, "rlrrrl"), *([_BY_DATABASE] if group.namenodes[0].id is None else [])]


def _row(one: NamenodeInfo) -> list[str]:
    numbers = ["-" if number is None else str(number) for number in (one.id, one.term, one.index, one.lag)]
    return [numbers[0], one.role, *numbers[1:], one.url]
