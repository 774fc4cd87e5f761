"""A place in the order of events as one word, which also says of which past it is.

    NUMBER-RUN, NUMBER.INDEX-RUN      behind all of a commit, and behind one event of it

The run is the random id of the time in which the store was open (metadata/history.py): a store that was restored, or
put back, has other ones from there on, whatever its numbers are.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from dfslib.errors import InvalidArgument
from dfslib.namenode.events.kept import LAST, EventCursor
from dfslib.namenode.metadata.history import UNKNOWN_RUN, History

_FORM: Final = re.compile(r"(\d{1,18})(?:\.(\d{1,9}))?-([0-9a-f]{16})?", re.ASCII)


class Position(NamedTuple):
    place: EventCursor
    run: bytes

    def __str__(self) -> str:
        number, index = self.place
        return f"{number}{'' if index == LAST else f'.{index}'}-{self.run.hex()}"

    def is_of(self, history: History) -> bool:
        """Whether the history has come by here."""
        return self.place.number <= history.head.number and self == position_of(self.place, history)


def position_of(place: EventCursor, history: History) -> Position:
    """Of a place that the history has come by."""
    run = next((run.id for run in reversed(history.runs) if run.first <= place.number), UNKNOWN_RUN)
    return Position(place, run)


def parse_position(text: str) -> Position:
    """Raises InvalidArgument."""
    match = _FORM.fullmatch(text)
    if match is None:
        raise InvalidArgument(f"{text[:64]!r} is no position of an event")
    index = LAST if match[2] is None else int(match[2])
    return Position(EventCursor(int(match[1]), index), bytes.fromhex(match[3] or ""))
