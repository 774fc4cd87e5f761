"""The process entry point. It sets up signals and standard streams before the slow imports."""

from __future__ import annotations

import contextlib
import gc
import os
import sys

from dfslib.cli import interruption


def main() -> int:
    """Run the process's own command line. Returns its exit status."""
    interruption.exit_on_signal()
    _open_standard_streams()
    from dfslib.cli.main import main as run  # takes 0.5 s to import, so Ctrl-C must already be handled

    status = run()
    with contextlib.suppress(OSError):  # run() has already reported it
        if status < 128:
            sys.stdout.flush()
            gc.freeze()  # skip the final garbage collection, a tenth of a short command's time
            return status
    os._exit(status)  # a normal exit would flush the output, and then block or print an error


def _open_standard_streams() -> None:
    """Open /dev/null on closed standard descriptors (`>&-`), so that a file opened later does not receive the output.

    Standard input and output are opened in the wrong direction, so using them still fails. Standard error discards what
    it gets.
    """
    for number, flags in ((0, os.O_WRONLY), (1, os.O_RDONLY), (2, os.O_WRONLY)):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, flags)  # gets the lowest free descriptor, which is this one
    if sys.stdin is None:
        sys.stdin = os.fdopen(0, "r", closefd=False)
    if sys.stdout is None:
        sys.stdout = os.fdopen(1, "w", closefd=False)
    if sys.stderr is None:
        sys.stderr = os.fdopen(2, "w", closefd=False)
