"""What commands that send files over the network share: their options, the bar, and what came of it at the end."""

from __future__ import annotations

import argparse
import contextlib
import sys
import threading
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from dfslib.cli.arguments import rate, whole_number
from dfslib.cli.command import add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.progress_bar import progress_bar
from dfslib.cli.sizes import human
from dfslib.client.transfers import JOBS, TransferOptions

if TYPE_CHECKING:
    from dfslib.client.parallel import Progress

_SLOW_BYTES_S: Final = 1 << 20
"""Below it one file at a time is enough, and none waits so long for its turn that its connection is given up."""


def add_transfer_arguments(parser: argparse.ArgumentParser) -> None:
    """The ones that every such command has."""
    parser.add_argument(
        "-j",
        "--jobs",
        metavar="N",
        type=whole_number(1, 256),
        default=JOBS,
        help=f"transfers at once (default: {JOBS})",
    )
    parser.add_argument("--bwlimit", metavar="RATE", type=rate, help="bytes a second at most, such as 512K or 10M")
    parser.add_argument("-v", "--verbose", action="store_true", help="say at the end what was done, as on a terminal")
    add_json(parser)


class Transfer:
    """One command's transfers. `options` count them; who carries them out sets `skipped` and adds to `more`.
    `is_told`: whether there is a summary for people."""

    def __init__(
        self, invocation: Invocation, args: argparse.Namespace, progress: Progress | None, *, is_told: bool
    ) -> None:
        self._invocation = invocation
        self._lock = threading.Lock()
        self._started_s = time.monotonic()
        self.as_json: bool = args.json
        self.is_told = is_told
        self.files = self.bytes = self.failed = self.skipped = 0
        self.more: dict[str, Any] = {}
        """Further results, by their names."""
        slow = args.bwlimit is not None and args.bwlimit < _SLOW_BYTES_S
        self.options = TransferOptions(
            jobs=1 if slow else args.jobs,
            rate_bytes_s=args.bwlimit,
            progress=progress,
            on_error=self.fail,
            on_file=self.count,
        )

    def fail(self, error: OSError) -> None:
        """Report what was not done. Raises ConnectionError again."""
        self._invocation.report(error)
        with self._lock:
            self.failed += 1

    def count(self, _path: str, size_bytes: int) -> None:
        """A file is in its place."""
        with self._lock:
            self.files += 1
            self.bytes += size_bytes

    def tell(self) -> None:
        """The end of the command."""
        took_s = time.monotonic() - self._started_s
        if self.as_json:
            counted = {"files": self.files, "bytes": self.bytes, "seconds": round(took_s, 3)}
            self._invocation.json({**counted, "skipped": self.skipped, "failed": self.failed, **self.more})
        elif self.is_told:
            files = "1 file" if self.files == 1 else f"{self.files} files"
            told = [f"{files}, {human(self.bytes)}B in {took_s:.1f} s, {human(round(self.bytes / took_s))}B/s"]
            told += [f"{name} {count}" for name, count in self.more.items() if isinstance(count, int) and count]
            told += [f"skipped {self.skipped}"] * bool(self.skipped) + [f"failed {self.failed}"] * bool(self.failed)
            self._invocation.write_error("; ".join(told))


@contextlib.contextmanager
def transferring(invocation: Invocation, what: str, args: argparse.Namespace) -> Iterator[Transfer]:
    """The bar while the block runs, and a summary after it: on a terminal, or where it is asked for."""
    with progress_bar(invocation, what) as progress:
        is_told = args.verbose or (sys.stderr.isatty() and not invocation.quiet)
        transfer = Transfer(invocation, args, progress, is_told=is_told)
        yield transfer
    transfer.tell()


@contextlib.contextmanager
def counting(invocation: Invocation, args: argparse.Namespace) -> Iterator[Transfer]:
    """As `transferring`, for what is over at once or has no size: no bar, and a summary only where it is asked for."""
    transfer = Transfer(invocation, args, None, is_told=args.verbose)
    yield transfer
    transfer.tell()
