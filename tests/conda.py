"""Finds programs that Debian 12 lacks or has too old, or installs them from conda-forge into build/ once."""

import fcntl
import shutil
import subprocess
from pathlib import Path

from tests.suites import require

_FOLDER = Path(__file__).parents[1] / "build" / "conda"


def program(name, package, is_usable=lambda path: True):
    """Return the path of a program. Skip the test if it needs installing and micromamba is missing."""
    if (found := shutil.which(name)) and is_usable(found):
        return found
    path = _FOLDER / name / "bin" / name
    _FOLDER.mkdir(parents=True, exist_ok=True)
    with (_FOLDER / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            require("micromamba")
            options = ["-q", "-y", "-p", _FOLDER / name, "--override-channels", "-c", "conda-forge"]
            subprocess.run(["micromamba", "create", *options, package], check=True, timeout=600)
    return str(path)
