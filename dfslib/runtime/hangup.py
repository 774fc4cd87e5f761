"""SIGHUP: a server reads files again that it has in memory, and goes on."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from dfslib.config import ConfigError
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.server")

Rereads = Mapping[str, Callable[[], None]]
"""By what it is for the log, how it is read again. That raises ConfigError where the file is no good, and has changed
nothing then."""


def read_again(files: Rereads) -> None:
    """The log tells how each has fared."""
    for what, read in files.items():
        try:
            read()
        except ConfigError as error:
            log.error(event("not read again", what=what, reason=error, action="what was read before holds"))  # noqa: TRY400
        else:
            log.info(event("read again", what=what))
