"""The `Command` that each command module exports, and options that many commands share."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from dfslib.cli.invocation import Invocation


class Command(NamedTuple):
    """A subcommand of `dfs`.

    `configure` adds its arguments. `run` executes it and reports failures to the invocation. `examples` ends its help
    text. `rewrite` converts traditional syntax (`head -5`) to a form that argparse reads, and raises ValueError for bad
    usage. If `needs_cluster` is false, the command also runs when the namenode settings are invalid.
    A command with `subcommands` has no arguments and no work of its own; see `with_subcommands`.
    """

    examples: str
    configure: Callable[[argparse.ArgumentParser], None]
    run: Callable[[argparse.Namespace, Invocation], None]
    rewrite: Callable[[list[str]], list[str]] = list
    needs_cluster: bool = True
    subcommands: tuple[Subcommand, ...] = ()


class Subcommand(NamedTuple):
    """The second word of a command such as `dfs offsite add`, with its own arguments and help."""

    name: str
    summary: str
    command: Command


def with_subcommands(examples: str, *subcommands: Subcommand) -> Command:
    """Return a command that only chooses among subcommands."""
    return Command(examples, lambda _: None, lambda *_: None, subcommands=subcommands)


def add_json(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--json", action="store_true", help="print JSON")


def add_human(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-h", "--human-readable", dest="human", action="store_true", help="print sizes like 1.5G")
