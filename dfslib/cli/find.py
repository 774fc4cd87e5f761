"""`dfs find`: find(1) for the tree, with its expressions but for parentheses."""

from __future__ import annotations

import argparse
import errno
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from typing import Any, Final

from dfslib.cli import find_tests
from dfslib.cli.arguments import whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.find_tests import Test
from dfslib.cli.invocation import Invocation
from dfslib.cli.listing import as_json
from dfslib.cli.paths import existing, remote_path, to_take_away
from dfslib.cli.subtree import ANY_DEPTH, Found, subtree

_WITH_VALUE: Final = {
    "name", "iname", "path", "type", "size", "mtime", "mmin", "newer", "maxdepth", "mindepth",
}  # fmt: skip
_ACTIONS: Final = frozenset({"print", "print0", "delete", "exec"})
_Part = tuple[str, Any]
"""A word of the expression, and its argument or the test made from that."""
_BATCH_BYTES: Final = 100_000
"""Of paths for one command of `-exec … +`: any system takes 128 KiB."""


class _Word(argparse.Action):
    """A word of the expression. Their order counts."""

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, values: Any, option: str | None = None
    ) -> None:
        namespace.expression = [*namespace.expression, (self.dest, values)]


def _configure(parser: argparse.ArgumentParser) -> None:
    def word(name: str, text: str, **more: Any) -> None:
        names = [f"-{name}", f"--{name}"]
        parser.add_argument(*names, action=_Word, default=argparse.SUPPRESS, dest=name, help=text, **more)

    parser.set_defaults(expression=[])
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="*", default=["/"], help="where (default: /)")
    word("name", "the name matches, as '*.txt'", metavar="PATTERN", type=find_tests.name)
    word("iname", "the same, in capitals or not", metavar="PATTERN", type=find_tests.name_in_any_case)
    word("path", "the whole path matches", metavar="PATTERN", type=find_tests.path)
    word("type", "f: a file, d: a directory, l: a symbolic link", metavar="TYPE", type=find_tests.file_type)
    word("size", "+10M: larger, -4k: smaller; c k M G T, else 512 bytes", metavar="N", type=find_tests.size)
    word("mtime", "changed N days ago; +7: longer ago, -1: within a day", metavar="N", type=find_tests.days_old)
    word("mmin", "the same in minutes", metavar="N", type=find_tests.minutes_old)
    word("newer", "changed after this file of DFS", metavar="PATH", type=remote_path)
    word("empty", "a file or a directory with nothing in it", nargs=0)
    word("not", "not what follows; also !", nargs=0)
    word("o", "or, between two expressions", nargs=0)
    word("print", "write the path (the default)", nargs=0)
    word("print0", "the same, ended by a null byte, for xargs -0", nargs=0)
    word("delete", "remove it; comes last", nargs=0)
    word("exec", "run a command with the path for {}, or with '+' for ';' with many paths", metavar="COMMAND {} ;")
    for name, text in (("maxdepth", "go only N levels down"), ("mindepth", "leave out the first N levels")):
        parser.add_argument(f"-{name}", f"--{name}", metavar="N", type=whole_number(0, ANY_DEPTH), help=text)
    add_json(parser)


def _rewrite(words: list[str]) -> list[str]:
    """`-size -4k` as `--size=-4k`, and the command of `-exec` as one word: argparse would take their parts for options
    of ours."""
    left = iter(words)
    found: list[str] = []
    for word in left:
        name = word.lstrip("-") if word.startswith("-") else ""
        if word == "--":
            return [*found, word, *left]
        if word in ("(", ")", "\\(", "\\)"):
            raise ValueError("find has no parentheses: say it without, or in two commands")
        if word == "!":
            found.append("--not")
        elif name in ("or", "a", "and"):
            found += ["-o"] if name == "or" else []
        elif name == "exec":
            found.append("--exec=" + "\0".join(_command(left)))
        elif name in _WITH_VALUE:
            value = next(left, None)
            found.append(word if value is None else f"--{name}={value}")
        else:
            found.append(word)
    return found


def _command(left: Iterator[str]) -> list[str]:
    """The words up to the one that ends the command, and that one."""
    command: list[str] = []
    for word in left:
        command.append(word)
        if len(command) > 1 and (word == ";" or (word == "+" and command[-2] == "{}")):
            return command
    raise ValueError("-exec needs a command, and a ';' in quotes or {} + at its end")


def _alternatives(words: Sequence[_Part]) -> list[list[_Part]]:
    """The parts between each -o; what matches is printed where nothing else is to be done with it. Raises ValueError
    for what find(1) refuses, and for `-delete -name x`, which it takes at its word: everything would be removed."""
    rows: list[list[_Part]] = [[]]
    for word in words:
        if word[0] == "o":
            rows.append([])
            continue
        if rows[-1] and rows[-1][-1][0] == "delete" and word[0] not in _ACTIONS:
            raise ValueError(f"-delete comes last: before -{word[0]} it would remove what that leaves out")
        rows[-1].append(word)
    if words and not all(row and row[-1][0] != "not" for row in rows):
        raise ValueError("-o stands between tests, -not before one")
    if not any(name in _ACTIONS for name, _ in words):
        for row in rows:
            row.append(("print", None))
    return rows


class _Expression:
    """Alternatives, each a row of tests and actions that goes on as long as they hold."""

    def __init__(self, invocation: Invocation, words: Sequence[_Part], *, json: bool) -> None:
        """Raises ValueError for bad usage, and OSError for a file to compare with, or a command, that is not there."""
        self._invocation = invocation
        self._batches: list[_Batch] = []
        self._json = json
        self.found: list[dict[str, Any]] = []
        self._rows = [self._tests(row) for row in _alternatives(words)]

    def _tests(self, row: Sequence[_Part]) -> list[Test]:
        tests = []
        negate = False
        for name, value in row:
            if name == "not":
                negate = not negate
                continue
            test = self._test(name, value)
            tests.append(_negated(test) if negate else test)
            negate = False
        return tests

    def look_at(self, found: Found) -> None:
        """Do what is to be done with it."""
        any(all(test(found) for test in row) for row in self._rows)

    def finish(self) -> None:
        for batch in self._batches:
            batch.run()

    def _test(self, name: str, value: Any) -> Test:
        if name == "newer":
            than = self._invocation.namenode.stat(value).mtime_ns
            return lambda found: found.info.mtime_ns > than
        if name == "exec":
            return self._exec(value.split("\0"))
        own: dict[str, Test] = {
            "empty": self._is_empty, "print": self._print, "print0": self._print0, "delete": self._delete,
        }  # fmt: skip
        return own.get(name) or value

    def _is_empty(self, found: Found) -> bool:
        if not found.info.is_dir:
            return found.info.is_file and found.info.size == 0
        with self._invocation.reporting():
            return next(self._invocation.namenode.scandir(found.path), None) is None
        return False

    def _print(self, found: Found) -> bool:
        if self._json:
            self.found.append(as_json(found.path, found.info))
        else:
            self._invocation.line(self._invocation.name(found.path))
        return True

    def _print0(self, found: Found) -> bool:
        self._invocation.write(os.fsencode(found.path) + b"\0")
        return True

    def _delete(self, found: Found) -> bool:
        if not found.path.strip("/"):
            return True  # the root stays, as find leaves the current directory
        with self._invocation.reporting():
            remove = self._invocation.namenode.rmdir if found.info.is_dir else self._invocation.namenode.rm
            remove(found.path)
            return True
        return False

    def _exec(self, command: list[str]) -> Test:
        *words, end = command
        if "{}" not in words[0] and shutil.which(words[0]) is None:
            raise FileNotFoundError(errno.ENOENT, "there is no such command", words[0])
        if end == "+":
            batch = _Batch(self._invocation, words[:-1])
            self._batches.append(batch)
            return batch.take
        return lambda found: _run_command(self._invocation, [word.replace("{}", found.path) for word in words]) == 0


class _Batch:
    """A command that gets many paths at once."""

    def __init__(self, invocation: Invocation, command: list[str]) -> None:
        self._invocation = invocation
        self._command = command
        self._paths: list[str] = []
        self._size = 0

    def take(self, found: Found) -> bool:
        size = len(os.fsencode(found.path)) + 9  # its end, and the pointer to it
        if self._size + size > _BATCH_BYTES:
            self.run()
        self._paths.append(found.path)
        self._size += size
        return True

    def run(self) -> None:
        if self._paths and _run_command(self._invocation, [*self._command, *self._paths]) != 0:
            self._invocation.failed = True
        self._paths, self._size = [], 0


def _run_command(invocation: Invocation, command: list[str]) -> int:
    """Its exit status. A dfs that it runs talks to the cluster that this one does."""
    invocation.flush()
    with invocation.reporting():
        return subprocess.run(command, env={**os.environ, "DFS_URL": invocation.url}, check=False).returncode
    return 127


def _negated(test: Test) -> Test:
    return lambda found: not test(found)


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    try:
        expression = _Expression(invocation, args.expression, json=args.json)
    except ValueError as error:
        invocation.complain(str(error))
        raise SystemExit(2) from error
    deletes = any(name == "delete" for name, _ in args.expression)
    deepest = ANY_DEPTH if args.maxdepth is None else args.maxdepth
    for path in to_take_away(invocation, args.paths, whole=False) if deletes else existing(invocation, args.paths):
        with invocation.reporting():
            for found in subtree(invocation, path, deepest=deepest, contents_first=deletes):
                if found.depth >= (args.mindepth or 0):
                    expression.look_at(found)
    expression.finish()
    if args.json:
        invocation.json(expression.found)


COMMAND = Command(
    examples="""\
  dfs find /logs -name '*.gz' -size +10M
  dfs find /logs -name '*.tmp' -mtime +7 -delete
  dfs find / -type f -newer /done -print0 | xargs -0 dfs cat
  dfs find /logs -name '*.log' -exec dfs tail -n 1 {} ';'
  dfs find / -name '*.csv' -o -name '*.json' --json

As find(1) has it, with one dash or two: numbers are N, +N (more) and -N (less), tests that stand side by side have to
hold all. Commands of -exec run here, with paths of DFS.""",
    configure=_configure,
    run=_run,
    rewrite=_rewrite,
)
