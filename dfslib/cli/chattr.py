"""The `dfs chattr` command: set or clear the immutable flag of files."""

from __future__ import annotations

import argparse
import errno
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_write, remote_path

IMMUTABLE: Final = "trusted.dfs.immutable"
"""The extended attribute that holds the immutable flag."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("change", metavar="+i|-i", type=str.strip, choices=("+i", "-i"), help="set or clear the flag")
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-R", "--recursive", action="store_true", help="change all files below directories")


def _rewrite(words: list[str]) -> list[str]:
    """Prefix `-i` with a space so that argparse reads it as a value and not as an option."""
    return [" -i" if word == "-i" else word for word in words]


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for path in expand_for_write(invocation, args.paths, whole=args.recursive):
        with invocation.reporting():
            if not args.recursive:
                _change(invocation, path, args.change)
                continue
            for found in invocation.walker().walk(path):
                if found.info.is_file:
                    with invocation.reporting():
                        _change(invocation, found.path, args.change)


def _change(invocation: Invocation, path: str, change: str) -> None:
    if change == "+i":
        invocation.namenode.setxattr(path, IMMUTABLE, b"")
        return
    try:
        invocation.namenode.removexattr(path, IMMUTABLE)
    except OSError as error:
        if error.errno != errno.ENODATA:  # ENODATA: the flag was not set
            raise


COMMAND = Command(
    examples="""\
  dfs chattr +i /models/large.bin
  dfs chattr -R -i /models

An immutable file cannot be written, renamed, linked or removed, and its mode, owner and times are fixed. If the cluster
uses tokens, only an admin token can clear the flag. Mounts on a host with a datanode let the kernel read such
files directly. While any immutable file exists, the namenode does not remove a directory with more than 10,000 entries
below it in a single step. dfs lsattr shows which files are immutable.""",
    configure=_configure,
    run=_run,
    rewrite=_rewrite,
)
