"""Identifies the current boot. Data written during it is still in the page cache, even if it is not on disk."""

from __future__ import annotations

from pathlib import Path


def boot_id() -> str:
    """Return the kernel's boot id, which all containers of a host share (random(4)). Raises OSError."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
