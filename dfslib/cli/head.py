"""The `dfs head` command: show the beginning of files."""

from __future__ import annotations

import argparse
import sys
from typing import IO

from dfslib.cli.command import Command
from dfslib.cli.head_tail import Headings, add_arguments, chunks, opened, rewrite, start_of_last_lines
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_read


def _configure(parser: argparse.ArgumentParser) -> None:
    add_arguments(parser, "first", "; -N: all but the last N")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    paths = expand_for_read(invocation, args.paths)
    headings = Headings(invocation, paths)
    sign, count = args.lines if args.bytes is None else args.bytes
    for path in paths:
        with invocation.reporting():
            if path == "-" and sign != "-":  # stream the input instead of waiting for its end
                headings.show(path)
                _show(invocation, sys.stdin.buffer, count, in_bytes=args.bytes is not None)
                continue
            with opened(invocation, path) as file:
                headings.show(path)
                in_bytes = args.bytes is not None
                if sign == "-":
                    size = file.seek(0, 2) - count if in_bytes else start_of_last_lines(file, count)
                    file.seek(0)
                    _show(invocation, file, max(0, size), in_bytes=True)
                else:
                    _show(invocation, file, count, in_bytes=in_bytes)


def _show(invocation: Invocation, file: IO[bytes], count: int, *, in_bytes: bool) -> None:
    if in_bytes:
        for chunk in chunks(file, count):
            invocation.write(chunk)
        return
    while count:
        chunk = next(chunks(file), b"")
        if not chunk:
            return
        end = 0
        while count and (end := chunk.find(b"\n", end) + 1):
            count -= 1
        invocation.write(chunk if count else chunk[:end])


COMMAND = Command(
    examples="""\
  dfs head /notes.txt
  dfs head -n 1 /data/a.csv /data/b.csv
  dfs head -c 4K /image.png | file -""",
    configure=_configure,
    run=_run,
    rewrite=rewrite,
)
