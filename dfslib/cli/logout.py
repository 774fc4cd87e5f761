"""The `dfs logout` command: remove the stored token, and end it if it is a user's login."""

from __future__ import annotations

import argparse
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, describe
from dfslib.cli.login import add_address, urls_of

_TIMEOUT_S: Final = 10.0


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.runtime import logins  # imported late to keep --help fast

    ended: dict[str, list[str]] = {}
    for url in urls_of(args, invocation):
        login = logins.find(url)
        was_stored = logins.remove(url)
        if was_stored and login is not None and login.is_of_user:
            ended.setdefault(login.token, []).append(url)
        if not invocation.quiet:
            invocation.line(f"{'logged out of' if was_stored else 'not logged in to'} {logins.as_typed([url])}")
    for token, urls in ended.items():
        _end(token, urls, invocation)


def _end(token: str, urls: list[str], invocation: Invocation) -> None:
    from dfslib.client.namenode import HttpNameNode

    try:
        with HttpNameNode(",".join(urls), min(invocation.timeout_s, _TIMEOUT_S), token=token) as namenode:
            namenode.log_out()
    except OSError as error:
        invocation.complain(f"the login is removed here, but stays valid until it expires: {describe(error)}")


COMMAND = Command(
    examples="""\
  dfs logout 10.0.0.1

This removes the stored token from this machine. A user's login also ends, and with it the mounts that use it. Any other
token stays valid, and running mounts keep it, until dfs token revoke.""",
    configure=add_address,
    run=_run,
)
