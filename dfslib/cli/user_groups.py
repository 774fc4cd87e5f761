"""The `dfs group` command: add, list, change and remove groups of users, with their team folders."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Final

from dfslib.cli.arguments import nonempty, whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.key_options import add_key_options
from dfslib.cli.quoting import on_one_line
from dfslib.cli.tables import align
from dfslib.cli.tokens import use_root_key
from dfslib.cli.user import add_directories, add_names, given_options
from dfslib.model import ID_MAX

if TYPE_CHECKING:
    from dfslib.client.results import GroupInfo

_OPTIONS: Final = {
    "add": ("dir", "users", "gid", "reuse_id"),
    "ls": (),
    "set": ("dir", "remove_dir", "add_users", "remove_users"),
    "disable": (),
    "enable": (),
    "rm": (),
}
"""The options of each action."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=tuple(_OPTIONS), metavar="|".join(_OPTIONS), help="see the examples")
    parser.add_argument("name", metavar="NAME", nargs="?", type=nonempty, help="a group")
    add_directories(parser, "add, set: grant this team folder, with what is in it")
    add_names(parser, "--users", "add: the members")
    add_names(parser, "--add-users", "set: add these members")
    add_names(parser, "--remove-users", "set: remove these members")
    parser.add_argument("--gid", metavar="N", type=whole_number(1, ID_MAX), help="add: (default: an unused one)")
    parser.add_argument("--reuse-id", action="store_true", default=None, help="add: allow the gid of a removed group")
    add_key_options(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    options = given_options(args, "group", _OPTIONS)
    use_root_key(args, invocation)
    dfs, action = invocation.namenode, args.action
    if action == "add":
        groups = [dfs.add_group(args.name, **options)]
    elif action in ("ls", "rm"):
        groups = dfs.groups() if args.name is None else [dfs.group(args.name)]
    else:
        groups = [dfs.set_group(args.name, **(options or {"disabled": action == "disable"}))]
    if action == "rm":
        dfs.remove_group(args.name)
    if args.json:
        invocation.json([group.as_json() for group in groups] if action == "ls" else groups[0].as_json())
    elif action == "rm":
        invocation.line(f"removed: {groups[0].name}; its files stay")
    elif not groups:
        invocation.line("there are no groups")
    else:
        invocation.lines(align([["NAME", "GID", "DIRECTORIES", "USERS"], *map(_row, groups)], "lrll"))


def _row(group: GroupInfo) -> list[str]:
    name = f"{group.name} (disabled)" if group.disabled else group.name
    return [name, str(group.gid), on_one_line(" ".join(group.directories)) or "-", ",".join(group.users) or "-"]


COMMAND = Command(
    examples="""\
  dfs group add design --dir /teams/design    a team folder, in which members can edit each other's files
  dfs group add staff --gid 100               match the group on your hosts
  dfs group ls
  dfs group set design --add-users ann,bob --dir /archive/design
  dfs group disable design                    suspend what it grants; undo with enable
  dfs group rm design                         the files stay

If the directory exists, the group can also edit what is in it, except for files that only their owner may read.""",
    configure=_configure,
    run=_run,
)
