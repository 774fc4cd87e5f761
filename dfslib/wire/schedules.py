"""The bodies of `/schedules`."""

from __future__ import annotations

import msgspec


class ScheduleBody(msgspec.Struct, frozen=True, kw_only=True):
    """How many hourly, daily and monthly snapshots the directory `path` keeps. `path_bytes` is as for snapshots.

    `last_ns` is when the schedule last ran, or null. It is `overdue` if a snapshot is more than 15 minutes late, or the
    directory was removed. `problem` says why the last attempt failed.
    """

    path: str
    path_bytes: str = ""
    hourly: int = 0
    daily: int = 0
    monthly: int = 0
    last_ns: int | None = None
    overdue: bool = False
    problem: str = ""


class SchedulesBody(msgspec.Struct, frozen=True):
    """Whether automatic snapshots are on, and the schedules of a directory and its subdirectories, sorted by path."""

    auto: bool
    schedules: list[ScheduleBody]
