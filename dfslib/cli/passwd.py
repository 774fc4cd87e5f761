"""The `dfs passwd` command: change a user's password, or set it with a one-time link."""

from __future__ import annotations

import argparse
import sys

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.user_login import input_lines, keep_device, known_device, read_secret


def _configure(parser: argparse.ArgumentParser) -> None:
    proof = parser.add_mutually_exclusive_group()
    proof.add_argument("--user", metavar="NAME", type=nonempty, help="the user (default: the logged-in user)")
    proof.add_argument("--link", metavar="URL", type=nonempty, help="a one-time link, in place of the old password")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.link:
        page, found, _ = args.link.strip().partition("#password=")
        if not found or not page.startswith(("http://", "https://")):
            raise UsageError("--link needs the whole link, in quotes: 'http://HOST:8180/#password=...'")
        if args.url is None:  # the secret must go only to the cluster that has issued it
            invocation.url = page
        invocation.token = str  # no token, whatever is stored or set
        (password,) = _read_passwords(with_old=False)
        user = invocation.namenode.set_password(args.link, password)
    else:
        user = args.user or _own_name(invocation)
        old, new = _read_passwords(with_old=True)
        device = invocation.namenode.change_password(user, old, new, device=known_device(user, invocation))
        keep_device(user, device, invocation)
    if not invocation.quiet:
        invocation.line(f"the password of {user} is set, and other logins have ended")


def _own_name(invocation: Invocation) -> str:
    token = invocation.namenode.whoami().token
    if token is None or token.user is None:
        raise UsageError("you are not logged in as a user: give --user NAME, or --link URL")
    return token.user


def _read_passwords(*, with_old: bool) -> list[str]:
    """Return the old password if it is wanted, and the new one."""
    if not sys.stdin.isatty():
        if len(lines := input_lines()) != 1 + with_old:
            wanted = "two lines: the old password and the new one" if with_old else "one line: the new password"
            raise UsageError(f"standard input must have {wanted}")
        return lines
    passwords = [*([read_secret("Old password: ")] if with_old else []), read_secret("New password: ")]
    if read_secret("New password again: ") != passwords[-1]:
        raise UsageError("the two new passwords differ")
    return passwords


COMMAND = Command(
    examples="""\
  dfs passwd                                      prompts for the old password and the new one
  dfs passwd --link 'http://10.0.0.1:8180/#password=dfs_...'

A password has at least 12 characters. Without a terminal, they are read from standard input, one per line. To reset a
forgotten password, an admin runs dfs user set NAME --reset-password.""",
    configure=_configure,
    run=_run,
)
