"""The `dfs touch` command: create empty files or update timestamps."""

from __future__ import annotations

import argparse
import contextlib
import datetime
import re
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import matches, remote_path

_SECONDS: Final = re.compile(r"@(-?)([0-9]{1,12})(?:\.([0-9]{1,9}))?")


def _time_ns(text: str) -> int:
    """Parse an ISO 8601 time (local by default) or `@SECONDS` into nanoseconds since the epoch."""
    if match := _SECONDS.fullmatch(text):
        time_ns = int(match[2]) * 10**9 + int((match[3] or "").ljust(9, "0"))
        return -time_ns if match[1] else time_ns
    try:
        then = datetime.datetime.fromisoformat(text).astimezone()
    except (ValueError, OverflowError, OSError):
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a time such as 2024-12-31, '2024-12-31 12:00' or @0"
        ) from None
    since = then - datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
    return (since // datetime.timedelta(microseconds=1)) * 1000


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-c", "--no-create", action="store_true", help="do not create missing files")
    parser.add_argument(
        "-d", "--date", metavar="TIME", type=_time_ns, help="set this time: 2024-12-31, '2024-12-31 12:00', @SECONDS"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    times_ns = None if args.date is None else (args.date, args.date)
    for path in [path for word in args.paths for path in matches(invocation, word, brackets=False) or [word]]:
        with invocation.reporting():
            if args.no_create:
                with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                    invocation.namenode.utime(path, ns=times_ns)
                continue
            if times_ns is None or not invocation.namenode.exists(path):
                invocation.namenode.touch(path)
            if times_ns is not None:
                invocation.namenode.utime(path, ns=times_ns)


COMMAND = Command(
    examples="""\
  dfs touch /done
  dfs touch -d '2024-12-31 12:00' /report.pdf""",
    configure=_configure,
    run=_run,
)
