"""JSON bodies that describe a group of namenodes to administrators."""

from __future__ import annotations

import msgspec


class NamenodeBody(msgspec.Struct, frozen=True):
    """A namenode of the group.

    `id` is its number, or None if the log is in a database. `role` is `leader`, `follower`, or `learner`, which does
    not vote until it has caught up. `term` increases with each election. `index` is the end of its log and `lag` the
    number of changes it lacks; both are None if unknown.
    """

    id: int | None
    url: str
    role: str
    term: int
    index: int | None = None
    lag: int | None = None


class WarningBody(msgspec.Struct, frozen=True):
    """A problem with the group, and the command that fixes it."""

    about: str
    command: str


class GroupBody(msgspec.Struct, frozen=True):
    """The response to `GET /cluster/namenodes`. `namenodes` is empty if there is a single namenode and no group."""

    namenodes: list[NamenodeBody] = []
    warnings: list[WarningBody] = []
