"""The `dfs chmod` command: change permissions."""

from __future__ import annotations

import argparse
import re
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.modes import mode_change
from dfslib.cli.paths import expand_for_write, remote_path
from dfslib.client.owners import own_umask

_MINUS_MODE: Final = re.compile(r"-[rwxXst]+(,.*)?")


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mode", metavar="MODE", type=mode_change, help="octal (755) or symbolic (u+x,go-w,a=rX)")
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-R", "--recursive", action="store_true", help="change directories and their contents")


def _rewrite(words: list[str]) -> list[str]:
    """Prefix a mode such as `-x` with a space so that argparse reads it as a value and not as an option."""
    for at, word in enumerate(words):
        if _MINUS_MODE.fullmatch(word):
            return [*words[:at], f" {word}", *words[at + 1 :]]
        if not word.startswith("-") or word == "--":
            break
    return words


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    umask = own_umask()
    for path in expand_for_write(invocation, args.paths, whole=args.recursive):
        with invocation.reporting():
            if not args.recursive:
                info = invocation.namenode.stat(path)
                invocation.namenode.chmod(path, args.mode(info.mode, info.is_dir, umask))
                continue
            for found in invocation.walker().walk(path):
                mode = args.mode(found.info.mode, found.info.is_dir, umask)
                if mode != found.info.mode and not found.info.is_symlink:
                    with invocation.reporting():
                        invocation.namenode.chmod(found.path, mode, follow_symlinks=False)


COMMAND = Command(
    examples="""\
  dfs chmod 600 /secret.txt
  dfs chmod u+x,go-w /bin/run
  dfs chmod -R a+rX /public                 X sets x only on directories and executables""",
    configure=_configure,
    run=_run,
    rewrite=_rewrite,
)
