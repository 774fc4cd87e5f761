"""Parse the command line into a command, its arguments and the namenode's URL."""

from __future__ import annotations

import argparse
import os
from typing import Final

from dfslib.cli.arguments import nonempty, seconds
from dfslib.cli.command import Command
from dfslib.cli.commands import ALIASES, COMMANDS
from dfslib.cli.mount_arguments import add_options, looks_like_mountpoint
from dfslib.cli.parsers import CommandParser, Parser, did_you_mean
from dfslib.version import VERSION

_SYNONYMS: Final = {
    "sl": "ls", "dir": "ls", "list": "ls", "copy": "cp", "move": "mv", "rename": "mv",
    "unmount": "umount", "start": "up",
}  # fmt: skip
"""Synonyms and typos for which matching by similarity would suggest the wrong command, or none."""


def build_parser(word: str) -> Parser:
    """Build the parser for the command `word`. If there is no such command, list all of them without arguments."""
    parser = Parser(
        prog="dfs",
        description="DFS, a distributed file system. DFS paths are absolute; the leading slash is optional.",
        epilog="dfs help COMMAND, or dfs COMMAND --help, shows the arguments and examples of one command.",
    )
    parser.add_argument("--version", action="version", version=f"DFS {VERSION}")
    add_common(parser, None)
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", title="commands", parser_class=CommandParser)
    named = [listed for listed in (*COMMANDS, *ALIASES) if listed.name == word]
    for listed in named or COMMANDS:  # building every subparser would slow startup
        if not named:
            commands.add_parser(listed.name, help=listed.summary, add_help=False)
            continue
        _add_command(commands, listed.name, listed.summary, listed.load())
    return parser


def _add_command(
    commands: argparse._SubParsersAction[CommandParser], name: str, summary: str, command: Command
) -> None:
    parser = commands.add_parser(
        name,
        help=summary,
        description=summary[0].upper() + summary[1:] + ".",
        epilog="examples:\n" + command.examples.rstrip(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        conflict_handler="resolve",  # ls, df and du redefine -h; drain redefines --wait
    )
    add_common(parser, argparse.SUPPRESS)
    command.configure(parser)
    parser.set_defaults(run=command.run, needs_cluster=command.needs_cluster)
    if command.subcommands:
        below = parser.add_subparsers(metavar="COMMAND", title="commands", required=True, parser_class=CommandParser)
        for subcommand in command.subcommands:
            _add_command(below, *subcommand)


def add_common(parser: argparse.ArgumentParser, default: str | None) -> None:
    parser.add_argument(
        "--url", type=nonempty, default=default, help="namenode address (default: DFS_URL, or http://localhost:8180/)"
    )
    parser.add_argument("--profile", metavar="NAME", default=default, help="use a named namenode; see dfs profile")
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=default or 30.0,
        help="how long to retry if the cluster does not respond (default: 30)",
    )
    parser.add_argument(
        "--wait",
        action="store_true",
        default=default or False,
        help="wait for a namenode that is not listening yet, instead of failing at once",
    )
    parser.add_argument(
        "-v", "--verbose", dest="requests", action="store_true", default=default or False, help="show each request"
    )
    parser.add_argument(
        "-q", "--quiet", action="store_true", default=default or False, help="show no progress bar or summary"
    )


def parse(arguments: list[str]) -> tuple[argparse.Namespace, str]:
    """Return the parsed arguments and the namenode's URL. Raises SystemExit for --help and bad usage."""
    arguments = command_first(arguments)
    parser = build_parser(arguments[0] if arguments else "")
    args = parser.parse_args(_rewrite_arguments(arguments))
    if args.command is None:
        parser.error("missing command")
    from dfslib.cli.profiles import namenode_url  # imported late to keep --help fast
    from dfslib.config import ConfigError, load

    try:
        url = namenode_url(args.url, args.profile, os.environ)
        load(os.environ, "DFS_TOKEN", "DFS_TOKEN_FILE", "DFS_TLS_CA")  # report invalid values as bad usage
    except ConfigError as error:
        if args.needs_cluster:
            parser.error(str(error))
        return args, ""
    if args.profile is not None:
        args.url = url  # `dfs mount` reads args.url itself
    return args, url


def _rewrite_arguments(arguments: list[str]) -> list[str]:
    """Apply the command's `rewrite` function to its arguments. Raises SystemExit for bad usage."""
    for listed in COMMANDS:
        if arguments and listed.name == arguments[0]:
            try:
                return [listed.name, *listed.load().rewrite(arguments[1:])]
            except ValueError as error:
                Parser(prog=f"dfs {listed.name}").error(str(error))
    return arguments


def command_first(arguments: list[str]) -> list[str]:
    """Return the arguments with the command name first. Raises SystemExit for an unknown command.

    `-f /mnt host` becomes `mount -f /mnt host`, and `help ls` becomes `ls --help`.
    """
    words = skip_leading_options(arguments)
    if not words:
        return arguments
    options, word, rest = arguments[: len(arguments) - len(words)], words[0], words[1:]
    names = [listed.name for listed in (*COMMANDS, *ALIASES)]
    if word == "help":
        return command_first([*rest[:2], "--help"] if _has_subcommands(rest) else [*rest[:1], "--help"])
    if word in names:
        return [word, *options, *rest]
    if not looks_like_mountpoint(word):
        Parser(prog="dfs").error(f"unknown command {word!r}{did_you_mean(word, [*names, '--version'], _SYNONYMS)}")
    return ["mount", *options, *words]


def _has_subcommands(words: list[str]) -> bool:
    return any([listed.name] == words[:1] and listed.load().subcommands for listed in COMMANDS)


def skip_leading_options(arguments: list[str]) -> list[str]:
    """Return the arguments from the first one that is neither an option nor an option's value."""
    scanner = Parser(prog="dfs", add_help=False)
    add_common(scanner, None)
    add_options(scanner)
    scanner.add_argument("words", nargs=argparse.REMAINDER)
    words: list[str] = scanner.parse_known_args(arguments)[0].words
    return words[1:] if words[:1] == ["--"] else words
