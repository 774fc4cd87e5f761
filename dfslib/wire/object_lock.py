"""A bucket's object lock configuration, and the lock that a request asks for."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from dfslib.errors import InvalidArgument
from dfslib.model import RetentionMode

NOT_ENABLED: Final = "the bucket does not have object lock: enable versioning, and then PutObjectLockConfiguration"
_YEARS_MAX: Final = 100
_DAYS_MAX: Final = 365 * _YEARS_MAX
DATE_MAX_US: Final = 253_402_300_800 * 10**6
"""The end of the year 9999, which is the last that a date can name."""


class LockConfiguration(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Object lock is enabled. With a `mode`, new versions are retained for `days` or `years` by default."""

    mode: RetentionMode | None = None
    days: int | None = None
    years: int | None = None

    def check(self) -> None:
        """Raise InvalidArgument if the default retention is not valid."""
        periods = [(n, most) for n, most in ((self.days, _DAYS_MAX), (self.years, _YEARS_MAX)) if n is not None]
        if len(periods) != (self.mode is not None):
            raise InvalidArgument("a default retention needs a mode, and either days or years")
        if not all(1 <= number <= most for number, most in periods):
            raise InvalidArgument(f"a default retention must be 1 to {_DAYS_MAX} days, or 1 to {_YEARS_MAX} years")

    @property
    def length_ns(self) -> int:
        """The default retention. Years include every leap day that they can have, so that none ends early."""
        years = self.years or 0
        return ((self.days or 0) + 365 * years + -(-years // 4)) * 86400 * 10**9


class Retention(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A mode, and the date at which it ends in microseconds since the epoch."""

    mode: RetentionMode
    until_us: Annotated[int, msgspec.Meta(ge=0, lt=DATE_MAX_US)]


class NewLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a write asks for. Without a `retention`, the bucket's default applies."""

    retention: Retention | None = None
    has_hold: bool | None = None
