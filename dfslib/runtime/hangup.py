"""Reloads a running server's files, such as secrets and certificates, on SIGHUP."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from dfslib.config import ConfigError
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.server")

Rereads = Mapping[str, Callable[[], None]]
"""Reload functions by the name used in the log. If its file is invalid, one raises ConfigError and changes nothing."""


def read_again(files: Rereads) -> None:
    """Call each reload function and log the outcome."""
    for what, read in files.items():
        try:
            read()
        except ConfigError as error:
            log.error(event("reload failed", what=what, reason=error, action="keeping the previous content"))  # noqa: TRY400
        else:
            log.info(event("reloaded", what=what))
