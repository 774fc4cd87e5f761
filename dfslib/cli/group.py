"""`dfs namenode ls`, `add`, `remove` and `transfer`: the namenodes of a group."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Final

from dfslib.cli.invocation import Invocation
from dfslib.cli.tables import align

if TYPE_CHECKING:
    from dfslib.client.results import GroupState, NamenodeInfo

ACTIONS: Final = ("ls", "add", "remove", "transfer")
_ALONE: Final = "this namenode is alone: it begins a group once it is started with --id and --peers"
_BY_DATABASE: Final = "the others that share its database stand by: any of them leads when this one ends"


def run(args: argparse.Namespace, invocation: Invocation) -> None:
    """What `args.action` says, one of ACTIONS."""
    if problem := _misused(args):
        invocation.complain(problem)
        raise SystemExit(2)
    if args.action == "ls":
        _list(args, invocation)
        return
    if args.action == "add":
        number, _, url = args.namenode.partition("@")
        found = invocation.namenode.add_namenode(int(number), url)
        done = "added; it votes once it has caught up"
    elif args.action == "remove":
        found = invocation.namenode.remove_namenode(int(args.namenode))
        done = "removed; its process has ended, or will when it hears of it"
    else:
        found = invocation.namenode.transfer_leadership(int(args.namenode))
        done = "leads"
    if args.json:
        invocation.json([one.as_json() for one in found])
    else:
        invocation.line(f"namenode {args.namenode.partition('@')[0]}: {done}")


def _list(args: argparse.Namespace, invocation: Invocation) -> None:
    status = invocation.namenode.status()
    group, metadata = status.group, status.metadata
    waiting = "" if metadata.state == "open" else f"nothing is served: {metadata.detail or metadata.state}"
    if waiting and not group.namenodes:  # it may be alone, or of a group that has not begun
        invocation.complain(waiting)
    elif args.json:
        invocation.json([one.as_json() for one in group.namenodes])
    else:
        for line in [*describe(group), *([f"warning: {waiting}"] if waiting else [])] or [_ALONE]:
            invocation.line(line)


def _misused(args: argparse.Namespace) -> str:
    """What is wrong with the arguments, or ""."""
    if args.action == "ls":
        return f"too many arguments: {args.namenode}" if args.namenode is not None else ""
    number, at, url = (args.namenode or "").partition("@")
    if args.action == "add" and not (number.isdecimal() and url):
        return "which namenode? dfs namenode add ID@HOST:PORT"
    if args.action != "add" and (at or not number.isdecimal()):
        return f"which namenode? dfs namenode {args.action} ID; dfs namenode ls shows them"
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
