"""Build `dist/dfs`, a single executable that contains DFS and Python. `make dist` runs this module."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from dfslib.runtime.checkout import OURS
from dfslib.version import VERSION

ROOT: Final = Path(__file__).resolve().parents[1]
TARGET: Final = ROOT / "dist"
LICENSES: Final = TARGET / "LICENSES.txt"
MODULES: Final = sorted(OURS - {"server", "tests", "bench", "standalone"})
_WORK: Final = ROOT / "build" / "standalone"
SOURCES: Final = _WORK / "sources"
"""Symbolic links to DFS's own modules, so that other files in the checkout are not bundled."""


def main() -> None:
    """Build the executable. Raises LookupError if a licence is unknown, and passes on PyInstaller and tar failures."""
    from PyInstaller.__main__ import run  # imported late, because dfs.spec imports this module

    shutil.rmtree(SOURCES, ignore_errors=True)
    SOURCES.mkdir(parents=True)
    for module in MODULES:
        name = module if (ROOT / module).is_dir() else f"{module}.py"
        (SOURCES / name).symlink_to(ROOT / name)
    sys.path.append(str(SOURCES))  # PyInstaller's subprocesses inherit sys.path
    TARGET.mkdir(exist_ok=True)
    folders = [f"--workpath={_WORK / 'work'}", f"--distpath={_WORK}"]
    run([str(ROOT / "standalone" / "dfs.spec"), "--noconfirm", "--log-level=ERROR", *folders])
    shutil.copy(LICENSES, _WORK / "dfs")
    _pack(_WORK / "dfs", TARGET / "dfs")


def _pack(folder: Path, target: Path) -> None:
    """Write `target` as the launcher script followed by a compressed tar archive of `folder`."""
    owner = ["--owner=0", "--group=0", "--mode=go-w"]
    packed = subprocess.run(["tar", "-C", folder, *owner, "-czf", "-", "."], check=True, capture_output=True).stdout
    digest = hashlib.sha256(packed).hexdigest()
    script = (ROOT / "standalone" / "launcher.sh").read_text()
    values = {"VERSION": VERSION, "BUILD": digest[:16], "DIGEST": digest, "LINES": str(script.count("\n") + 1)}
    for name, value in values.items():
        script = script.replace(f"@{name}@", value)
    part = target.with_suffix(".part")
    part.write_bytes(script.encode() + packed)
    part.chmod(0o755)
    part.replace(target)  # a running launcher keeps reading the old file


if __name__ == "__main__":
    main()
