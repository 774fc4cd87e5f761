"""For namenodes in the test's process: everybody asks for as much as he likes."""

from __future__ import annotations

import time
from typing import Final

from dfslib.namenode.access.limits import Limits

NO_LIMITS: Final = Limits(0, 0, 0, time.monotonic)
