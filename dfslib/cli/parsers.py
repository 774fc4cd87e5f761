"""How command lines are read: options anywhere among the paths, and bad usage told in one line that helps."""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NoReturn

_DESTRUCTIVE: Final = frozenset({
    "rm", "rmdir", "delete", "remove", "purge", "forget", "evict", "revoke", "drain", "restore", "release",
    "force", "yes", "mkfs", "new-cluster", "insecure",
})  # fmt: skip
"""Commands and options that destroy data or skip a safeguard. A similar word may mean the opposite: `undelete`."""


def did_you_mean(word: str, names: Iterable[str], other_words: Mapping[str, str] = MappingProxyType({})) -> str:
    """Return `; did you mean ls?`, or "" if no name is similar or the closest is destructive. `other_words`: synonyms.

    The dashes of options are not compared: all have them, and short ones would be alike by them alone.
    """
    import difflib  # here alone it is needed

    bare = {name.lstrip("-"): name for name in names}
    near = difflib.get_close_matches(word.lstrip("-"), list(bare), n=1)
    name = other_words.get(word) or (bare[near[0]] if near else None)
    return f"; did you mean {name}?" if name and name.lstrip("-") not in _DESTRUCTIVE else ""


def subparser(parser: argparse.ArgumentParser, name: str) -> argparse.ArgumentParser:
    """That of the command `name`."""
    commands = next(action for action in parser._actions if isinstance(action, argparse._SubParsersAction))
    found: argparse.ArgumentParser = commands.choices[name]
    return found


class Parser(argparse.ArgumentParser):
    """Ends with status 2 and one line."""

    def error(self, message: str) -> NoReturn:
        self.exit(2, f"dfs: {message} (see {self.prog} --help)\n")


class CommandParser(Parser):
    """Of one command. argparse alone takes the paths before the first option for all of them: `put a -r b /` fails."""

    _mixing = False

    def parse_known_args(self, args: Sequence[str] | None = None, namespace: Any = None) -> tuple[Any, list[str]]:  # type: ignore[override]
        if self._mixing:  # asked by parse_known_intermixed_args
            return super().parse_known_args(args, namespace)
        if args is not None and "--" in args:  # which that one loses, and what follows would be options
            found, left = super().parse_known_args(args, namespace)
        else:
            self._mixing = True
            found, left = self.parse_known_intermixed_args(args, namespace)
            self._mixing = False
        if left:
            self._refuse(left)
        return found, left

    def _refuse(self, left: list[str]) -> NoReturn:
        option = next((word.partition("=")[0] for word in left if word.startswith("-") and word != "-"), None)
        if option is None:
            self.error(f"too many arguments: {' '.join(left)}")
        self.error(f"there is no option {option}{did_you_mean(option, self._option_string_actions)}")
