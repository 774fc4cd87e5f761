"""Generate the man page from the commands' help texts."""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterator

from dfslib.cli.command_line import build_parser
from dfslib.cli.commands import COMMANDS
from dfslib.cli.parsers import subparser, subparsers
from dfslib.config import SETTINGS
from dfslib.version import VERSION


def page() -> str:
    """Return the man page in man(7) format."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    main = build_parser("")
    yield f'.TH DFS 1 "" "DFS {VERSION}" "DFS"'
    yield from (".SH NAME", r"dfs \- a distributed file system", ".SH SYNOPSIS")
    yield from (r".B dfs", r".RI [ options ]", r".I command", r".RI [ arguments ]")
    yield from (".SH DESCRIPTION", _text(main.description or ""), ".SH OPTIONS", "All commands accept these options.")
    common = set()
    for action in main._actions:
        if action.option_strings:
            common.add(action.dest)
            yield from _argument(main, action)
    yield ".SH COMMANDS"
    for listed in COMMANDS:
        yield from _command(listed.name, subparser(build_parser(listed.name), listed.name), common)
    yield ".SH ENVIRONMENT"
    for setting in SETTINGS:
        if "dfs.py" in setting.readers:
            yield from (".TP", f".B {setting.name}", _text(setting.meaning.replace("`", "")))
    yield from (".SH FILES", ".TP", r".I ~/.config/dfs/profiles.json", "Named namenode addresses; see dfs profile.")
    yield ".SH EXIT STATUS"
    for status, meaning in (
        ("0", "success"), ("1", "an operation failed"), ("2", "bad usage"), ("130", "interrupted by Ctrl-C"),
        ("141", "the output pipe was closed"), ("143", "terminated"),
    ):  # fmt: skip
        yield from (".TP", f".B {status}", meaning)


def _command(name: str, parser: argparse.ArgumentParser, common: set[str]) -> Iterator[str]:
    yield from (f".SS {name}", ".nf", _text(_usage(parser)), ".fi", ".PP", _text(parser.description or ""))
    for action in parser._actions:
        if action.dest not in common and argparse.SUPPRESS not in (action.help, action.dest):
            yield from _argument(parser, action)
    examples, _, notes = (parser.epilog or "").removeprefix("examples:\n").partition("\n\n")
    yield from (".PP", ".EX", _text(examples), ".EE", ".PP", _text(notes))
    for word, below in subparsers(parser).items():
        yield from _command(f"{name} {word}", below, common)


def _usage(parser: argparse.ArgumentParser) -> str:
    """Return a usage line with only the positional arguments. Options are listed separately."""
    positional = [action for action in parser._actions if not action.option_strings]
    return re.sub(r"^usage: ", "", argparse.HelpFormatter(parser.prog, width=10_000)._format_usage(
        None, positional, [], ""
    ).strip())  # fmt: skip


def _argument(parser: argparse.ArgumentParser, action: argparse.Action) -> Iterator[str]:
    name = parser._get_formatter()._format_action_invocation(action)
    text = (action.help or "") % {"prog": parser.prog, "default": action.default}
    yield from (".TP", rf".B {_text(name)}", _text(text) or r"\&")


def _text(text: str) -> str:
    """Escape text so that roff prints it literally."""
    text = text.replace("\\", r"\e").replace("-", r"\-")
    return "\n".join(rf"\&{line}" if line[:1] in (".", "'") else line for line in text.split("\n"))
