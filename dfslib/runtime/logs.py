"""Logging for operators: one line per event on standard error, as `time level logger event key=value` or JSON."""

from __future__ import annotations

import json
import logging
import sys
import time
from collections.abc import Mapping
from typing import Final

from dfslib.errors import DfsError
from dfslib.runtime.pinned_folders import with_real_names
from dfslib.runtime.redaction import RedactingFormatter, redacted

_TIME: Final = "%Y-%m-%dT%H:%M:%S"


class Event(str):
    """A formatted log message that also keeps its event name (`what`) and `values` for JSON output."""

    __slots__ = ("values", "what")

    what: str
    values: Mapping[str, object]


class _AsJson(logging.Formatter):
    """Formats one JSON object per line: `time`, `severity`, `logger`, `event`, the event's values, and `traceback`."""

    def format(self, record: logging.LogRecord) -> str:
        structured = record.msg if isinstance(record.msg, Event) else None
        fields = (
            {name: with_real_names(str(value)) for name, value in structured.values.items()}
            if structured is not None
            else {}
        )
        fixed = {
            "time": f"{self.formatTime(record, _TIME)}.{int(record.msecs):03d}Z",
            "severity": record.levelname,
            "logger": record.name,
            "event": structured.what if structured is not None else record.getMessage(),
        }
        if record.exc_info:
            fixed["traceback"] = self.formatException(record.exc_info)
        return redacted(json.dumps(fields | fixed))


def configure_logging(level: str, *, as_json: bool = False) -> None:
    """Log to standard error at `level` (DEBUG, INFO, WARNING, ERROR) and above, with times in UTC."""
    handler = logging.StreamHandler(sys.stderr)
    text = "%(asctime)s.%(msecs)03dZ %(levelname)-7s %(name)s %(message)s"
    formatter = _AsJson() if as_json else RedactingFormatter(text, _TIME)
    formatter.converter = time.gmtime
    handler.setFormatter(formatter)
    logging.basicConfig(level=level, handlers=[handler], force=True)
    logging.captureWarnings(True)


def traceback_of(error: BaseException) -> BaseException | None:
    """Return the `exc_info` argument for logging an error: the error itself if it is unexpected, otherwise None.

    A DfsError or OSError needs no traceback, because its message explains it.
    """
    return None if isinstance(error, (DfsError, OSError)) else error


def event(what: str, /, **values: object) -> Event:
    """Format an event as `what key=value ...`, quoting values that contain spaces, quotes or control characters."""
    parts = [what]
    for key, value in values.items():
        text = with_real_names(str(value))
        if not text or not text.isprintable() or any(c in text for c in " \"'="):
            text = ascii(text)
        parts.append(f"{key}={text}")
    made = Event(" ".join(parts))
    made.what, made.values = what, values
    return made
