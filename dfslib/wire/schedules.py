"""The bodies of `/schedules`."""

from __future__ import annotations

import msgspec


class ScheduleBody(msgspec.Struct, frozen=True, kw_only=True):
    """How many hourly, daily and monthly snapshots the directory `path` keeps. `path_bytes` is as for snapshots.

    `last_ns` is when the schedule last ran, or null. It is `overdue` if a snapshot is more than 15 minutes late, or the
    directory was removed. `problem` says why the last attempt failed. Each new snapshot is locked for `lock_s`
    seconds, unless that is 0. `most_kept` is how many snapshots it keeps in the end, including the locked ones.
    """

    path: str
    path_bytes: str = ""
    hourly: int = 0
    daily: int = 0
    monthly: int = 0
    lock_s: int = 0
    most_kept: int = 0
    last_ns: int | None = None
    overdue: bool = False
    problem: str = ""


class SchedulesBody(msgspec.Struct, frozen=True):
    """Whether automatic snapshots are on, and the schedules of a directory and its subdirectories, sorted by path."""

    auto: bool
    schedules: list[ScheduleBody]
