"""`dfs profile`: manage named namenode addresses."""

from __future__ import annotations

import argparse
import os
from typing import Final

from dfslib.cli import profiles
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.tables import align
from dfslib.config import ConfigError, load

_USAGE: Final = {"add": "add NAME URL", "ls": "ls", "rm": "rm NAME", "default": "default NAME"}


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=tuple(_USAGE), metavar="add|ls|rm|default")
    parser.add_argument("name", metavar="NAME", nargs="?", help="name to use with --profile and DFS_PROFILE")
    parser.add_argument("address", metavar="URL", nargs="?", help="host:8180, or a comma-separated list")
    parser.add_argument("--default", action="store_true", help="with add: make it the default profile")
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    given = sum(word is not None for word in (args.name, args.address))
    if given != _USAGE[args.action].count(" "):
        raise UsageError(f"usage: dfs profile {_USAGE[args.action]}")
    path = profiles.profiles_path(os.environ)
    try:
        if args.action == "ls":
            _list(profiles.read(path), invocation, as_json=args.json)
            return
        if args.action == "add":
            url = load({"DFS_URL": args.address or "-"}, "DFS_URL")["DFS_URL"]
            profiles.check_name(args.name)
        with profiles.changing(path) as found:
            if args.action == "add":
                found.urls[args.name] = url
                found.default = args.name if args.default else found.default
            elif args.action == "default":
                found.url(args.name)
                found.default = args.name
            else:
                found.url(args.name)
                del found.urls[args.name]
                found.default = None if found.default == args.name else found.default
    except (ConfigError, ValueError) as error:
        raise UsageError(str(error).removeprefix("DFS_URL=")) from error


def _list(found: profiles.Profiles, invocation: Invocation, *, as_json: bool) -> None:
    if as_json:
        urls = found.urls.items()
        invocation.json([{"name": name, "url": url, "default": name == found.default} for name, url in urls])
        return
    rows = [["*" if name == found.default else " ", name, url] for name, url in sorted(found.urls.items())]
    invocation.lines(align(rows, "lll"))


COMMAND = Command(
    examples="""\
  dfs profile add home http://nas:8180/
  dfs --profile home ls
  dfs profile default home                  and then: dfs ls
  dfs profile ls

The namenode is chosen by the first of these that is set: --url or --profile, DFS_URL, DFS_PROFILE, the default profile,
http://localhost:8180/. Profiles are stored in ~/.config/dfs/profiles.json, or under XDG_CONFIG_HOME if that is set.""",
    configure=_configure,
    run=_run,
    needs_cluster=False,
)
