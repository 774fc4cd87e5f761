"""`dfs find`: find(1) for DFS. It supports the same expression syntax, except parentheses."""

from __future__ import annotations

import argparse
import errno
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from dfslib.cli import find_tests
from dfslib.cli.arguments import nonempty, whole_number
from dfslib.cli.command import Command, add_json
from dfslib.cli.find_tests import Test
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.listing import as_json
from dfslib.cli.paths import expand_for_read, expand_for_removal, remote_path
from dfslib.client.walking import ANY_DEPTH, Found

_WITH_VALUE: Final = {
    "name", "iname", "path", "type", "size", "mtime", "mmin", "newer", "maxdepth", "mindepth", "user", "group",
}  # fmt: skip
_ACTIONS: Final = frozenset({"print", "print0", "delete", "exec"})
_Part = tuple[str, Any]
"""An operator of the expression, with its argument or the test built from that argument."""
_BATCH_BYTES: Final = 100_000
"""Limit on the paths passed to one `-exec … +` command. Every system allows at least 128 KiB."""


class _Word(argparse.Action):
    """An argparse action that appends a find operator to `namespace.expression`, in command-line order."""

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, values: Any, option: str | None = None
    ) -> None:
        namespace.expression = [*namespace.expression, (self.dest, values)]


def _configure(parser: argparse.ArgumentParser) -> None:
    def word(name: str, text: str, **more: Any) -> None:
        names = [f"-{name}", f"--{name}"]
        parser.add_argument(*names, action=_Word, default=argparse.SUPPRESS, dest=name, help=text, **more)

    parser.set_defaults(expression=[])
    parser.add_argument(
        "paths", metavar="PATH", type=remote_path, nargs="*", default=["/"], help="start path (default: /)"
    )
    word("name", "name matches, such as '*.txt'", metavar="PATTERN", type=find_tests.name)
    word("iname", "like -name, ignoring case", metavar="PATTERN", type=find_tests.name_in_any_case)
    word("path", "the whole path matches", metavar="PATTERN", type=find_tests.path)
    word("type", "f: a file, d: a directory, l: a symbolic link", metavar="TYPE", type=find_tests.file_type)
    word("size", "+10M: larger, -4k: smaller; units c k M G T (default: 512 bytes)", metavar="N", type=find_tests.size)
    word("mtime", "modified N days ago; +7: over 7 days ago, -1: within a day", metavar="N", type=find_tests.days_old)
    word("mmin", "like -mtime, in minutes", metavar="N", type=find_tests.minutes_old)
    word("newer", "modified after this file in DFS", metavar="PATH", type=remote_path)
    word("user", "owned by this user of the cluster, or this uid", metavar="NAME", type=nonempty)
    word("group", "belongs to this group of the cluster, or this gid", metavar="NAME", type=nonempty)
    word("empty", "an empty file or directory", nargs=0)
    word("not", "negate the next test; also !", nargs=0)
    word("o", "match either of two expressions", nargs=0)
    word("print", "print the path (the default)", nargs=0)
    word("print0", "print the path and a null byte, for xargs -0", nargs=0)
    word("delete", "remove the file; must follow the tests", nargs=0)
    word(
        "exec",
        "run a command with {} replaced by the path; end with + to pass many paths at once",
        metavar="COMMAND {} ;",
    )
    for name, text in (("maxdepth", "descend at most N levels"), ("mindepth", "skip the first N levels")):
        parser.add_argument(f"-{name}", f"--{name}", metavar="N", type=whole_number(0, ANY_DEPTH), help=text)
    add_json(parser)


def _rewrite(words: list[str]) -> list[str]:
    """Join operators with their arguments (`-size -4k`, `-exec ...`), so that argparse does not see options."""
    left = iter(words)
    found: list[str] = []
    for word in left:
        name = word.lstrip("-") if word.startswith("-") else ""
        if word == "--":
            return [*found, word, *left]
        if word in ("(", ")", "\\(", "\\)"):
            raise ValueError("find does not support parentheses: rewrite the expression or run two commands")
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
    """Consume and return the words of an `-exec` command, including its terminator."""
    command: list[str] = []
    for word in left:
        command.append(word)
        if len(command) > 1 and (word == ";" or (word == "+" and command[-2] == "{}")):
            return command
    raise ValueError("-exec needs a command that ends with a quoted ';' or with {} +")


def _alternatives(words: Sequence[_Part]) -> list[list[_Part]]:
    """Split the expression at each -o, and add -print if it has no action.

    Raises ValueError for a malformed expression. Unlike find(1), it also rejects `-delete -name x`, which would delete
    everything.
    """
    rows: list[list[_Part]] = [[]]
    for word in words:
        if word[0] == "o":
            rows.append([])
            continue
        if rows[-1] and rows[-1][-1][0] == "delete" and word[0] not in _ACTIONS:
            raise ValueError(f"-delete must come last: before -{word[0]} it would also remove files that do not match")
        rows[-1].append(word)
    if words and not all(row and row[-1][0] != "not" for row in rows):
        raise ValueError("-o needs a test on each side, and -not needs a test after it")
    if not any(name in _ACTIONS for name, _ in words):
        for row in rows:
            row.append(("print", None))
    return rows


class _Expression:
    """A find expression: alternatives, each a sequence of tests and actions that stops at the first false one."""

    def __init__(self, invocation: Invocation, words: Sequence[_Part], *, json: bool) -> None:
        """Compile the expression. Raises ValueError for bad usage, and OSError for a missing -newer file or command."""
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

    def evaluate(self, found: Found) -> None:
        """Evaluate the expression for one file, running its actions."""
        any(all(test(found) for test in row) for row in self._rows)

    def finish(self) -> None:
        for batch in self._batches:
            batch.run()

    def _test(self, name: str, value: Any) -> Test:
        if name == "newer":
            than = self._invocation.namenode.stat(value).mtime_ns
            return lambda found: found.info.mtime_ns > than
        if name == "user":
            uid = self._number(value, self._invocation.namenode.uid_of)
            return lambda found: found.info.uid == uid
        if name == "group":
            gid = self._number(value, self._invocation.namenode.gid_of)
            return lambda found: found.info.gid == gid
        if name == "exec":
            return self._exec(value.split("\0"))
        own: dict[str, Test] = {
            "empty": self._is_empty, "print": self._print, "print0": self._print0, "delete": self._delete,
        }  # fmt: skip
        return own.get(name) or value

    @staticmethod
    def _number(text: str, look_up: Callable[[str], int]) -> int:
        return int(text) if text.isdecimal() else 0 if text == "root" else look_up(text)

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
            return True  # never remove the root, just as find(1) skips "."
        with self._invocation.reporting():
            remove = self._invocation.namenode.rmdir if found.info.is_dir else self._invocation.namenode.rm
            remove(found.path)
            return True
        return False

    def _exec(self, command: list[str]) -> Test:
        *words, end = command
        if "{}" not in words[0] and shutil.which(words[0]) is None:
            raise FileNotFoundError(errno.ENOENT, "no such command", words[0])
        if end == "+":
            batch = _Batch(self._invocation, words[:-1])
            self._batches.append(batch)
            return batch.take
        return lambda found: _run_command(self._invocation, [word.replace("{}", found.path) for word in words]) == 0


class _Batch:
    """Collects paths for `-exec … +` and runs the command on many at once."""

    def __init__(self, invocation: Invocation, command: list[str]) -> None:
        self._invocation = invocation
        self._command = command
        self._paths: list[str] = []
        self._size = 0

    def take(self, found: Found) -> bool:
        size = len(os.fsencode(found.path)) + 9  # plus the null terminator and the argv pointer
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
    """Run a command and return its exit status. DFS_URL is set so that a nested `dfs` uses the same cluster."""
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
        raise UsageError(str(error)) from error
    deletes = any(name == "delete" for name, _ in args.expression)
    for path in (
        expand_for_removal(invocation, args.paths, whole=False) if deletes else expand_for_read(invocation, args.paths)
    ):
        with invocation.reporting():
            for found in invocation.walker(args.maxdepth).walk(path, contents_first=deletes):
                if found.depth >= (args.mindepth or 0):
                    expression.evaluate(found)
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

The syntax follows find(1), with one dash or two. Numbers are N (exactly), +N (more) or -N (less). Adjacent tests must
all match. -exec runs commands on this machine and passes them DFS paths.""",
    configure=_configure,
    run=_run,
    rewrite=_rewrite,
)
