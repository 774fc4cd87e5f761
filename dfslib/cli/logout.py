"""The `dfs logout` command: remove the stored token."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.login import add_address, urls_of


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.runtime import logins  # imported late to keep --help fast

    for url in urls_of(args, invocation):
        was_stored = logins.remove(url)
        if not invocation.quiet:
            invocation.line(f"{'logged out of' if was_stored else 'not logged in to'} {logins.as_typed([url])}")


COMMAND = Command(
    examples="""\
  dfs logout 10.0.0.1

This removes the stored token from this machine. The token stays valid, and running mounts keep it, until an admin runs
dfs token revoke.""",
    configure=add_address,
    run=_run,
)
