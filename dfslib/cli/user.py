"""The `dfs user` command: add, import, list, change, disable and remove users."""

from __future__ import annotations

import argparse
import csv
import io
import os
import re
import sys
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from dfslib.cli.arguments import local_path, nonempty, whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.key_options import add_key_options
from dfslib.cli.paths import remote_path
from dfslib.cli.quota import size_limit
from dfslib.cli.quoting import on_one_line
from dfslib.cli.sizes import counted, human
from dfslib.cli.tables import align
from dfslib.cli.tokens import use_root_key
from dfslib.model import ID_MAX
from dfslib.server_urls import is_loopback

if TYPE_CHECKING:
    from dfslib.client.results import UserInfo

_SHARED: Final = ("groups", "quota", "role", "gid", "home", "dir")
_OPTIONS: Final = {
    "add": (*_SHARED, "uid", "reuse_id"),
    "import": ("reuse_id",),
    "ls": (),
    "set": (*_SHARED, "add_groups", "remove_groups", "remove_dir", "reset_password"),
    "disable": (),
    "enable": (),
    "rm": (),
}
"""The options of each action."""


def add_names(parser: argparse.ArgumentParser, option: str, about: str) -> None:
    """Add an option that takes comma-separated names, and may be repeated."""
    split = re.compile(r"[^\s,]+").findall
    parser.add_argument(option, metavar="NAME,NAME", type=split, action="extend", help=about)


def add_directories(parser: argparse.ArgumentParser, about: str) -> None:
    parser.add_argument("--dir", metavar="DIR", type=remote_path, action="append", help=f"{about}; may be repeated")
    parser.add_argument("--remove-dir", metavar="DIR", type=remote_path, action="append", help="set: undo --dir")


def given_options(args: argparse.Namespace, command: str, options: Mapping[str, Collection[str]]) -> dict[str, Any]:
    """Return the options that were given. Raises UsageError if they or the name do not fit the action."""
    names = dict.fromkeys(name for names in options.values() for name in names)
    given = {name: value for name in names if (value := getattr(args, name)) is not None}
    if wrong := next((name for name in given if name not in options[args.action]), None):
        raise UsageError(f"--{wrong.replace('_', '-')} does not apply to: dfs {command} {args.action}")
    if args.name is None and args.action != "ls":
        raise UsageError(f"usage: dfs {command} {args.action} {'FILE' if args.action == 'import' else 'NAME'}")
    if args.action == "set" and not given:
        raise UsageError(f"nothing to set: `dfs {command} --help` lists the options")
    renamed = {"dir": "directories" if args.action == "add" else "add_directories", "remove_dir": "remove_directories"}
    return {renamed.get(name, name): value for name, value in given.items()}


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=tuple(_OPTIONS), metavar="|".join(_OPTIONS), help="see the examples")
    parser.add_argument("name", metavar="NAME", nargs="?", type=nonempty, help="a user; import: a CSV file, or -")
    add_names(parser, "--groups", "add, set: all of the user's groups")
    add_names(parser, "--add-groups", "set: join these groups")
    add_names(parser, "--remove-groups", "set: leave these groups")
    parser.add_argument("--quota", metavar="SIZE", type=size_limit, help="of the home directory, such as 50G, or none")
    parser.add_argument("--role", type=str.lower, choices=("member", "admin"), help="(default: member)")
    parser.add_argument("--uid", metavar="N", type=whole_number(1, ID_MAX), help="add: (default: an unused one)")
    parser.add_argument("--gid", metavar="N", type=whole_number(1, ID_MAX), help="primary group (default: the uid)")
    parser.add_argument("--home", metavar="DIR", type=remote_path, help="home directory (default: /home/NAME)")
    add_directories(parser, "add, set: also grant this directory")
    for option, about in (
        ("--reuse-id", "add, import: allow the uid of a removed user, whose files the new one then owns"),
        ("--reset-password", "set: end the password, and print a link to set a new one"),
    ):
        parser.add_argument(option, action="store_true", default=None, help=about)
    add_key_options(parser)
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    options = given_options(args, "user", _OPTIONS)
    use_root_key(args, invocation)
    dfs, action = invocation.namenode, args.action
    if action == "ls":
        _list(dfs.users() if args.name is None else [dfs.user(args.name)], args, invocation)
    elif action == "add":
        if options.get("quota") == "none":
            del options["quota"]
        _report_links([dfs.add_user(args.name, **options)], args, invocation)
    elif action == "import":
        file = sys.stdin.buffer if args.name == "-" else local_path(args.name)
        _report_links(dfs.import_users(file, **options), args, invocation)
    elif action == "rm":
        user = dfs.user(args.name)
        dfs.remove_user(args.name)
        if args.json:
            invocation.json(user.as_json())
        else:
            invocation.line(f"removed: {user.name}; {on_one_line(user.home)} and other files of uid {user.uid} stay")
    else:
        user = dfs.set_user(args.name, **(options or {"disabled": action == "disable"}))
        if args.reset_password:
            _report_links([user], args, invocation)
        elif args.json:
            invocation.json(user.as_json())
        else:
            _list([user], args, invocation)


def _list(users: list[UserInfo], args: argparse.Namespace, invocation: Invocation) -> None:
    if args.json:
        invocation.json([user.as_json() for user in users])
    elif not users:
        invocation.line("there are no users")
    else:
        header = ["NAME", "UID", "GID", "ROLE", "LOGIN", "USED", "QUOTA", "GROUPS", "DIRECTORIES"]
        invocation.lines(align([header, *map(_row, users)], "lrrllrrll"))


def _row(user: UserInfo) -> list[str]:
    return [
        user.name,
        str(user.uid),
        str(user.gid),
        user.role,
        "disabled" if user.disabled else user.login,
        *("-" if size is None else human(size) for size in (user.used, user.quota)),
        ",".join(user.groups) or "-",
        on_one_line(" ".join((user.home, *user.directories))),
    ]


def _report_links(users: list[UserInfo], args: argparse.Namespace, invocation: Invocation) -> None:
    """Print the links to set passwords: one alone, and those of an import as CSV."""
    first, is_import = users[0], args.action == "import"
    if first.admin_token:
        _report_closing(first.admin_token, invocation)
    if args.json:
        invocation.json([user.as_json() for user in users] if is_import else first.as_json())
        return
    if not invocation.quiet:
        if args.action != "set":
            added = f"{first.name} with uid {first.uid} and the home {on_one_line(first.home)}"
            invocation.write_error(f"dfs: added {counted(len(users), 'user') if is_import else added}")
        whom = "each user the link" if is_import else f"{first.name} this link"
        invocation.write_error(f"dfs: send {whom} to set a password; it works once, and is shown only now")
        if is_loopback(urlsplit(first.password_url or "").hostname or ""):
            invocation.write_error("dfs: this address works only on this machine; replace it with the public one")
    if is_import:
        text = io.StringIO()
        rows = ((user.name, user.uid, user.password_url) for user in users)
        csv.writer(text, lineterminator="\n").writerows([("name", "uid", "link"), *rows])
        invocation.lines(text.getvalue().splitlines())
    else:
        invocation.line(first.password_url or "")


def _report_closing(token: str, invocation: Invocation) -> None:
    from dfslib.runtime import logins

    invocation.write_error("dfs: all clients and mounts need a login or a token from now on, unless DFS_AUTH=open")
    try:
        is_stored = logins.find(invocation.namenode.url) == logins.Login(token, is_admin=True)
    except OSError:
        is_stored = False
    if is_stored and not (os.environ.get("DFS_TOKEN") or os.environ.get("DFS_TOKEN_FILE")):
        invocation.write_error("dfs: you are now logged in as an admin")
    else:
        invocation.write_error(f"dfs: keep this admin token, which will not be shown again: {token}")


COMMAND = Command(
    examples="""\
  dfs user add ann --groups design --quota 50G    create /home/ann, and print a link to set a password
  dfs user add bob --uid 1001 --gid 100           match the account on your hosts
  dfs user import staff.csv > links.csv           columns: name, groups, role, quota, uid, gid, home, directories
  dfs user ls
  dfs user set ann --add-groups sales --quota 100G
  dfs user set ann --reset-password
  dfs user disable ann                            suspend all logins, tokens, keys and links; undo with enable
  dfs user rm ann                                 the files stay

A member sees the home directory, the team folders of the groups, and the directories granted with --dir. Once a user
exists, every client needs a login or a token. If the cluster had no admin token, you are logged in with a new one.""",
    configure=_configure,
    run=_run,
)
