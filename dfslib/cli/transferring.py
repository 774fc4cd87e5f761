"""Shared code of the commands that transfer files: options, the progress bar and the final summary."""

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
from dfslib.cli.sizes import counted, human
from dfslib.client.owners import own_user
from dfslib.client.transfers import JOBS, TransferOptions

if TYPE_CHECKING:
    from dfslib.client.parallel import Progress
    from dfslib.client.trees.carrying import Summary

_SLOW_BYTES_S: Final = 1 << 20
"""Below this rate limit, transfer one file at a time, so that no connection times out waiting for its share."""


def add_transfer_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that all transfer commands have."""
    parser.add_argument(
        "-j",
        "--jobs",
        metavar="N",
        type=whole_number(1, 256),
        default=JOBS,
        help=f"parallel transfers (default: {JOBS})",
    )
    parser.add_argument("--bwlimit", metavar="RATE", type=rate, help="limit in bytes per second, such as 512K or 10M")
    parser.add_argument("-v", "--verbose", action="store_true", help="print a summary even if not on a terminal")
    add_json(parser)


def add_archive_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "-a",
        "--archive",
        action="store_true",
        help="copy recursively, preserving owners, modes, times, hard links, extended attributes and special files",
    )


class Transfer:
    """Counts one command's transfers and prints their summary.

    The callbacks in `options` count files and failures. The command adds other results through `add` and `more`.
    `shows_summary` enables the text summary.
    """

    def __init__(
        self, invocation: Invocation, args: argparse.Namespace, progress: Progress | None, *, shows_summary: bool
    ) -> None:
        self._invocation = invocation
        self._lock = threading.Lock()
        self._started_s = time.monotonic()
        self.as_json: bool = args.json
        self.shows_summary = shows_summary
        self.files = self.bytes = self.failed = self.skipped = 0
        self._dropped = {"owners_dropped": 0, "links_dropped": 0}
        self.more: dict[str, Any] = {}
        """Command-specific results for the summary, by name."""
        slow = args.bwlimit is not None and args.bwlimit < _SLOW_BYTES_S
        self.options = TransferOptions(
            jobs=1 if slow else args.jobs,
            rate_bytes_s=args.bwlimit,
            progress=progress,
            on_error=self.fail,
            on_file=self.count,
            archive=getattr(args, "archive", False),
        )

    def fail(self, error: OSError) -> None:
        """Report and count a failed file. A ConnectionError is re-raised."""
        self._invocation.report(error)
        with self._lock:
            self.failed += 1

    def count(self, _path: str, size_bytes: int) -> None:
        """Count a completed file."""
        with self._lock:
            self.files += 1
            self.bytes += size_bytes

    def add(self, summary: Summary) -> None:
        """Include the counts of a tree copy."""
        self.skipped += summary.skipped
        self._dropped["owners_dropped"] += summary.owners_dropped
        self._dropped["links_dropped"] += summary.links_dropped

    def _not_kept(self) -> list[str]:
        counts = zip(self._dropped.values(), ("owner", "hard link"), strict=True)
        lost = " and ".join(counted(count, what) for count, what in counts if count)
        advice = "only root can set owners" if self.options.archive else "use -a to keep them"
        if self._dropped["owners_dropped"] and not self.options.archive and own_user().is_given:
            advice = "use -a as root to keep them"
        return [f"not kept: {lost} ({advice})"] if lost else []

    def print_summary(self) -> None:
        """Print the final summary of the transfer as text or JSON, if it is enabled.

        Owners and hard links that were not preserved are reported even without a summary, so that a backup run from
        cron shows them.
        """
        took_s = time.monotonic() - self._started_s
        if self.as_json:
            totals = {"files": self.files, "bytes": self.bytes, "seconds": round(took_s, 3)}
            dropped = {name: count for name, count in self._dropped.items() if count}
            self._invocation.json({**totals, "skipped": self.skipped, "failed": self.failed, **dropped, **self.more})
        elif self.shows_summary:
            files = counted(self.files, "file")
            parts = [f"{files}, {human(self.bytes)}B in {took_s:.1f} s, {human(round(self.bytes / took_s))}B/s"]
            parts += [f"{name} {count}" for name, count in self.more.items() if isinstance(count, int) and count]
            parts += [f"skipped {self.skipped}"] * bool(self.skipped) + [f"failed {self.failed}"] * bool(self.failed)
            self._invocation.write_error("; ".join(parts + self._not_kept()))
            return
        for text in () if self._invocation.quiet else self._not_kept():
            self._invocation.write_error(f"dfs: {text}")


@contextlib.contextmanager
def transferring(invocation: Invocation, what: str, args: argparse.Namespace) -> Iterator[Transfer]:
    """Yield a Transfer with a progress bar. Print its summary afterwards on a terminal, or with --verbose or --json."""
    with progress_bar(invocation, what) as progress:
        shows_summary = args.verbose or (sys.stderr.isatty() and not invocation.quiet)
        transfer = Transfer(invocation, args, progress, shows_summary=shows_summary)
        yield transfer
    transfer.print_summary()


@contextlib.contextmanager
def counting(invocation: Invocation, args: argparse.Namespace) -> Iterator[Transfer]:
    """Yield a Transfer without a progress bar, for work that is instant or of unknown size.

    Its summary is printed only with --verbose or --json.
    """
    transfer = Transfer(invocation, args, None, shows_summary=args.verbose)
    yield transfer
    transfer.print_summary()
