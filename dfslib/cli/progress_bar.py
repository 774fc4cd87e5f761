"""The progress bar for transfers: bytes, rate and remaining time. It is shown only on a terminal."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from dfslib.cli.invocation import Invocation

if TYPE_CHECKING:
    from dfslib.client.parallel import Progress

_REDRAW_S: Final = 0.1


@contextlib.contextmanager
def progress_bar(invocation: Invocation, what: str) -> Iterator[Progress | None]:
    """Show a progress bar and yield its callback, or None with --quiet or if standard error is not a terminal.

    While the bar is shown, the command's errors appear above it.
    """
    if invocation.quiet or not sys.stderr.isatty():
        yield None
        return
    # imported here: it takes as long to load as a small command takes to run
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, TextColumn, TimeRemainingColumn, TransferSpeedColumn
    from rich.progress import Progress as Bar

    console = Console(stderr=True)
    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        DownloadColumn(binary_units=True),
        TransferSpeedColumn(),
        TimeRemainingColumn(),
    )
    drawn = 0.0
    with Bar(*columns, console=console, transient=True) as bar:
        task = bar.add_task(what, total=None)

        def show(done: int, total: int, _path: str) -> None:
            nonlocal drawn
            now = time.monotonic()
            if now - drawn >= _REDRAW_S or done == total:
                drawn = now
                bar.update(task, completed=done, total=total)

        before = invocation.write_error
        invocation.write_error = lambda text: console.print(text, markup=False, highlight=False, soft_wrap=True)
        try:
            yield show
        finally:
            invocation.write_error = before
