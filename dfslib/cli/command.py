"""What a command's file exports."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from dfslib.cli.invocation import Invocation


class Command(NamedTuple):
    """A subcommand. `configure` adds its arguments; `run` works, and reports what fails to the invocation.

    `examples` are shown at the end of its help. `rewrite` gives the words behind the command's name the form that
    argparse reads, where tradition has another one (`head -5`); it raises ValueError for bad usage.
    Without `needs_cluster` it runs also where settings name no namenode.
    """

    examples: str
    configure: Callable[[argparse.ArgumentParser], None]
    run: Callable[[argparse.Namespace, Invocation], None]
    rewrite: Callable[[list[str]], list[str]] = list
    needs_cluster: bool = True


def add_json(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--json", action="store_true", help="print JSON")


def add_human(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-h", "--human-readable", dest="human", action="store_true", help="sizes such as 1.5G")
