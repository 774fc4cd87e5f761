"""How a command line is read: which command it is, which arguments it has, and which namenode is meant."""

from __future__ import annotations

import argparse
import os
from typing import Final

from dfslib.cli.arguments import nonempty, seconds
from dfslib.cli.commands import ALIASES, COMMANDS
from dfslib.cli.mount_arguments import add_options, is_place
from dfslib.cli.parsers import CommandParser, Parser, did_you_mean
from dfslib.version import VERSION

_OTHER_WORDS: Final = {
    "sl": "ls", "dir": "ls", "list": "ls", "copy": "cp", "move": "mv", "rename": "mv",
    "unmount": "umount", "start": "up",
}  # fmt: skip
"""What others call our commands. Some of these words are more like the name of another one."""


def build_parser(word: str) -> Parser:
    """The command called `word` with its arguments; where none is, all commands without theirs."""
    parser = Parser(
        prog="dfs",
        description="DFS, a distributed file system. Paths of DFS are absolute: the leading slash may be left out.",
        epilog="dfs help COMMAND, or dfs COMMAND --help, shows the arguments and examples of one command.",
    )
    parser.add_argument("--version", action="version", version=f"DFS {VERSION}")
    add_common(parser, None)
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", title="commands", parser_class=CommandParser)
    named = [listed for listed in (*COMMANDS, *ALIASES) if listed.name == word]
    for listed in named or COMMANDS:  # each takes argparse its time
        if not named:
            commands.add_parser(listed.name, help=listed.summary, add_help=False)
            continue
        command = listed.load()
        sub = commands.add_parser(
            listed.name,
            help=listed.summary,
            description=listed.summary[0].upper() + listed.summary[1:] + ".",
            epilog="examples:\n" + command.examples.rstrip(),
            formatter_class=argparse.RawDescriptionHelpFormatter,
            conflict_handler="resolve",  # -h is help but for ls, df and du, --wait is drain's own
        )
        add_common(sub, argparse.SUPPRESS)
        command.configure(sub)
        sub.set_defaults(run=command.run, needs_cluster=command.needs_cluster)
    return parser


def add_common(parser: argparse.ArgumentParser, default: str | None) -> None:
    parser.add_argument(
        "--url", type=nonempty, default=default, help="the namenode (default: DFS_URL, or http://localhost:8180/)"
    )
    parser.add_argument("--profile", metavar="NAME", default=default, help="the namenode of this name; see dfs profile")
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=default or 30.0,
        help="how long to go on trying where the cluster does not answer (default: 30)",
    )
    parser.add_argument(
        "--wait",
        action="store_true",
        default=default or False,
        help="also wait where nobody listens yet; else that ends the command at once",
    )
    parser.add_argument(
        "-v", "--verbose", dest="requests", action="store_true", default=default or False, help="show each request"
    )
    parser.add_argument(
        "-q", "--quiet", action="store_true", default=default or False, help="no bar, no summary: nothing but errors"
    )


def parse(arguments: list[str]) -> tuple[argparse.Namespace, str]:
    """The command with its arguments, and the namenode's URL. Raises SystemExit."""
    arguments = command_first(arguments)
    parser = build_parser(arguments[0] if arguments else "")
    args = parser.parse_args(_in_our_form(arguments))
    if args.command is None:
        parser.error("which command?")
    from dfslib.cli.profiles import namenode_url  # help and bad usage have ended before
    from dfslib.config import ConfigError, load

    try:
        url = namenode_url(args.url, args.profile, os.environ)
        load(os.environ, "DFS_TOKEN", "DFS_TOKEN_FILE", "DFS_TLS_CA")  # the client's, and a bad one is bad usage
    except ConfigError as error:
        if args.needs_cluster:
            parser.error(str(error))
        return args, ""
    if args.profile is not None:
        args.url = url  # as if it had been given, also for mount
    return args, url


def _in_our_form(arguments: list[str]) -> list[str]:
    """What follows the command's name as argparse reads it. Raises SystemExit."""
    for listed in COMMANDS:
        if arguments and listed.name == arguments[0]:
            try:
                return [listed.name, *listed.load().rewrite(arguments[1:])]
            except ValueError as error:
                Parser(prog=f"dfs {listed.name}").error(str(error))
    return arguments


def command_first(arguments: list[str]) -> list[str]:
    """The same with the command's name before its options: `-f /mnt host` is `mount -f /mnt host`, `help ls` is
    `ls --help`. Raises SystemExit for a word that is no command."""
    words = from_the_first_word(arguments)
    if not words:
        return arguments
    options, word, rest = arguments[: len(arguments) - len(words)], words[0], words[1:]
    names = [listed.name for listed in (*COMMANDS, *ALIASES)]
    if word == "help":
        return command_first([*rest[:1], "--help"])
    if word in names:
        return [word, *options, *rest]
    if not is_place(word):
        Parser(prog="dfs").error(
            f"there is no command {word!r}{did_you_mean(word, [*names, '--version'], _OTHER_WORDS)}"
        )
    return ["mount", *options, *words]


def from_the_first_word(arguments: list[str]) -> list[str]:
    """What is left from the first word on that is neither an option nor an option's value."""
    scanner = Parser(prog="dfs", add_help=False)
    add_common(scanner, None)
    add_options(scanner)
    scanner.add_argument("words", nargs=argparse.REMAINDER)
    words: list[str] = scanner.parse_known_args(arguments)[0].words
    return words[1:] if words[:1] == ["--"] else words
