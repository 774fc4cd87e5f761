"""Explains how to install a missing dependency when DFS runs from a checkout."""

from __future__ import annotations

import contextlib
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

from dfslib.runtime.checkout import OURS


@contextlib.contextmanager
def packages_needed(script: str) -> Iterator[None]:
    """Exit with a one-line remedy if an import in the block fails because a dependency is missing.

    That happens if `make setup` has not run, did not finish, or ran for a Python that a system upgrade has replaced.
    """
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] in OURS:
            raise
        checkout = Path(script).resolve().parent
        if sys.prefix != sys.base_prefix and Path(sys.prefix).resolve() != checkout / ".venv":
            remedy = f"in {sys.prefix}; end that environment with: deactivate"
        else:
            targets = "clean setup" if (checkout / ".venv").exists() else "setup"
            remedy = f"yet; run: make -C {shlex.quote(str(checkout))} {targets}"
        sys.exit(f"{Path(script).name}: the Python package {error.name} is not installed {remedy}")
