"""Identifies a datanode's failure domain and its file system, which other datanodes may share."""

from __future__ import annotations

import hashlib
import logging
from pathlib import Path
from typing import NamedTuple

from dfslib.runtime.boot import boot_id
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.datanode")


class Location(NamedTuple):
    """A datanode's failure domain and file system. Either field is empty if it is unknown.

    Datanodes with the same `domain` can fail together, and those with the same `filesystem` share free space.
    """

    domain: str = ""
    filesystem: str = ""


def locate(root: Path, domain: str | None) -> Location:
    """Return the failure domain and file system of the volume at `root`.

    `domain` is the failure domain that the operator has configured. By default, each machine is its own domain.

    The machine is identified by the boot id of its kernel, which all its containers share and its clones do not. Host
    names and /etc/machine-id fail on both counts. The price is a new name after each reboot.
    """
    try:
        boot = boot_id()
    except OSError as error:
        if domain is None:
            log.warning(event("cannot identify this machine", reason=error, action="set DFS_FAILURE_DOMAIN"))
        return Location(domain or "")
    return Location(
        domain or f"machine-{hashlib.sha256(boot.encode()).hexdigest()[:10]}", f"{boot}:{root.stat().st_dev}"
    )
