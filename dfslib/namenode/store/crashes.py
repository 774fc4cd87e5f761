"""Records whether the previous process died of SIGBUS, SIGSEGV or a similar signal, which suggests a damaged page.

Python's faulthandler writes a traceback to a file as the process dies. SIGKILL and SIGTERM write nothing.
"""

from __future__ import annotations

import faulthandler
import os
from pathlib import Path
from typing import IO, Final

NAME: Final = "crash.txt"
LAST: Final = "crash-last.txt"


class Crashes:
    """The crash file of a metadata folder. Only the process that has locked the folder may use it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / NAME
        self._file: IO[bytes] | None = None

    def last_crash(self) -> str:
        """Return one line about the previous process's crash, or "" if it did not crash. Raises OSError."""
        try:
            text = self._path.read_text("utf-8", "replace").strip()
        except FileNotFoundError:
            return ""
        return f"the previous process crashed: {text.splitlines()[0]} (see {LAST})" if text else ""

    def mark_handled(self) -> None:
        """Rename the report of a crash that has been handled. Raises OSError."""
        if self.last_crash():
            self._path.replace(self._path.with_name(LAST))

    def arm(self) -> None:
        """Start recording crashes of this process. Raises OSError."""
        self.mark_handled()
        self._file = self._path.open("wb", buffering=0)
        faulthandler.enable(self._file)

    def disarm(self) -> None:
        """Stop recording, before a clean exit."""
        if self._file is not None:
            faulthandler.disable()
            with self._file as file:
                self._file = None
                if os.fstat(file.fileno()).st_size:  # avoid a needless write, as the disk may have failed
                    file.truncate(0)
