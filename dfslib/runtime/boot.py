"""Which start of the machine this is: what was written since is in its memory, if not on the disk."""

from __future__ import annotations

from pathlib import Path


def boot_id() -> str:
    """The same in all containers of a host (random(4)). Raises OSError."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
