"""The text form of a position in the event stream, which also identifies the history that it belongs to.

    NUMBER-TIMELINE          after every event of a commit
    NUMBER.INDEX-TIMELINE    after one event of it

A store gets a new random timeline id each time it is opened (tree/transactions/history.py). So the later
positions of a restored or rolled-back store differ from the lost ones, even if the commit numbers are equal.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from dfslib.errors import InvalidArgument
from dfslib.namenode.api.events.event_store import LAST, EventCursor
from dfslib.tree.transactions.history import UNKNOWN_TIMELINE, History

_FORM: Final = re.compile(r"(\d{1,18})(?:\.(\d{1,9}))?-([0-9a-f]{16})?", re.ASCII)


class Position(NamedTuple):
    place: EventCursor
    run: bytes

    def __str__(self) -> str:
        number, index = self.place
        return f"{number}{'' if index == LAST else f'.{index}'}-{self.run.hex()}"

    def is_of(self, history: History) -> bool:
        """Return whether this position is part of `history`."""
        return self.place.number <= history.head.number and self == position_of(self.place, history)


def position_of(place: EventCursor, history: History) -> Position:
    """Return the position of a cursor that is part of `history`."""
    run = next((run.id for run in reversed(history.runs) if run.first <= place.number), UNKNOWN_TIMELINE)
    return Position(place, run)


def parse_position(text: str) -> Position:
    """Parse the text form of an event stream position. Raises InvalidArgument."""
    match = _FORM.fullmatch(text)
    if match is None:
        raise InvalidArgument(f"{text[:64]!r} is not an event position: use the id of an earlier event")
    index = LAST if match[2] is None else int(match[2])
    return Position(EventCursor(int(match[1]), index), bytes.fromhex(match[3] or ""))
