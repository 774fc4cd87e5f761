"""What servers must not log while nothing is wrong."""

from __future__ import annotations

import re
from typing import Final

_OF_A_SLOW_FOLLOWER: Final = re.compile(
    "does not follow the log|no datanode follows its log|standby log connection closed"
)
"""These are right if a datanode takes over a second, as on a loaded machine. The simulated test_second_log.py
has a clock of its own, and shows that a stop has none of them."""


def complaints(log: str) -> list[str]:
    """Its warnings and errors, but those that the machine's speed decides."""
    lines = [line for line in log.splitlines() if re.search("WARNING|ERROR|Traceback", line)]
    return [line for line in lines if not _OF_A_SLOW_FOLLOWER.search(line)]
