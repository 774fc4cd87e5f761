"""`dfs xattr`: extended attributes."""

from __future__ import annotations

import argparse
import os

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import expand_for_write, expand_sources, remote_path

_ARGUMENTS = {"list": 0, "get": 1, "set": 2, "remove": 1}
"""The number of arguments that each action takes after the path."""
_ALIASES = {"ls": "list", "rm": "remove"}
"""Aliases that match the actions of `dfs profile` and `dfs token`."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        choices=tuple(_ARGUMENTS),
        type=lambda word: _ALIASES.get(word, word),
        metavar="list|get|set|remove",
    )
    parser.add_argument("path", metavar="PATH", type=remote_path)
    parser.add_argument("name", metavar="NAME", type=nonempty, nargs="?", help="a name without a dot means user.NAME")
    parser.add_argument("value", metavar="VALUE", nargs="?")
    add_json(parser)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    given = sum(word is not None for word in (args.name, args.value))
    if given != _ARGUMENTS[args.action]:
        wanted = " ".join(["PATH", "NAME", "VALUE"][: 1 + _ARGUMENTS[args.action]])
        raise UsageError(f"usage: dfs xattr {args.action} {wanted}")
    name = args.name or ""
    if name and "." not in name:
        name = f"user.{name}"
    only_reads = args.action in ("list", "get")
    paths = (expand_sources if only_reads else expand_for_write)(invocation, [args.path])
    if only_reads and len(paths) > 1:
        raise OSError(f"{args.path} matches {len(paths)} files: xattr {args.action} shows one at a time")
    for path in paths:
        with invocation.reporting():
            if args.action == "set":
                invocation.namenode.setxattr(path, name, os.fsencode(args.value))
            elif args.action == "remove":
                invocation.namenode.removexattr(path, name)
            else:
                _show(args, invocation, path, name)


def _show(args: argparse.Namespace, invocation: Invocation, path: str, name: str) -> None:
    names = [name] if name else invocation.namenode.listxattr(path)
    if args.json:
        invocation.json({name: os.fsdecode(invocation.namenode.getxattr(path, name)) for name in names})
    elif name:
        invocation.write(invocation.namenode.getxattr(path, name) + (b"\n" if invocation.on_terminal else b""))
    else:
        for found in names:
            invocation.line(invocation.name(found))


COMMAND = Command(
    examples="""\
  dfs xattr set /photo.jpg author "Ada L."
  dfs xattr get /photo.jpg author
  dfs xattr list /photo.jpg
  dfs xattr remove /photo.jpg author""",
    configure=_configure,
    run=_run,
)
