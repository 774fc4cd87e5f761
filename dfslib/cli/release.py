"""The `dfs release` command: resume the deletion of unused blocks after a restore."""

from __future__ import annotations

import argparse
import time

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.status import describe_metadata


def _configure(parser: argparse.ArgumentParser) -> None:
    del parser  # it takes no arguments of its own


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    del args
    held = invocation.namenode.status().metadata.held
    status = invocation.namenode.release()
    if held:
        invocation.line("released: unused blocks will be deleted from the datanodes again")
    else:
        invocation.line("nothing was held: unused blocks are already being deleted from the datanodes")
    invocation.lines(describe_metadata(status.metadata, time.time()))


COMMAND = Command(
    examples="""\
  dfs fsck && dfs release

After a restore, the datanodes keep every block, including those of changes that the restored metadata lacks. Run this
command once you have checked the files: blocks that no file uses are then deleted permanently.""",
    configure=_configure,
    run=_run,
)
