"""Requests for snapshot schedules and the switch of automatic snapshots."""

from __future__ import annotations

import os

from dfslib.client import remote_paths
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import Result, fields_of
from dfslib.client.transport import CHANGE_ANSWER_S, HttpAnswer, HttpRequest, Repeat, Transport
from dfslib.wire import routes
from dfslib.wire.attributes import exact_bytes
from dfslib.wire.schedules import ScheduleBody, SchedulesBody


class Schedule(Result, frozen=True):
    """How many hourly, daily and monthly snapshots the directory `path` keeps.

    `last_ns` is when the schedule last ran. It is `overdue` if a snapshot is more than 15 minutes late, or the
    directory was removed. `problem` says why the last attempt failed.
    """

    path: str
    hourly: int
    daily: int
    monthly: int
    last_ns: int | None
    overdue: bool
    problem: str


class Schedules(Result, frozen=True):
    """Whether automatic snapshots are on, and some schedules, sorted by path."""

    auto: bool
    schedules: tuple[Schedule, ...]


def read(transport: Transport, path: RemotePath) -> Schedules:
    body = transport.decode(_send(transport, "GET", path), SchedulesBody)
    return Schedules(body.auto, tuple(map(_schedule_of, body.schedules)))


def change(transport: Transport, path: RemotePath, **values: int | str | None) -> None:
    _send(transport, "PUT", path, query(**values))


def remove(transport: Transport, path: RemotePath) -> None:
    _send(transport, "DELETE", path)


def _send(transport: Transport, method: str, path: RemotePath, text: str = "") -> HttpAnswer:
    request = HttpRequest(
        method,
        remote_paths.target(path, text, routes.SCHEDULES),
        repeat=Repeat.ALWAYS if method == "GET" else Repeat.ONCE,
        filename=os.fspath(path),
        server_message=True,
        answer_timeout_s=None if method == "GET" else CHANGE_ANSWER_S,
    )
    return transport.send(request)


def _schedule_of(body: ScheduleBody) -> Schedule:
    return Schedule(**fields_of(body, Schedule) | {"path": os.fsdecode(exact_bytes(body.path, body.path_bytes))})
