"""Requests that create, list and remove projects, and set their quotas."""

from __future__ import annotations

import os
from typing import Literal

from dfslib.client import remote_paths
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpAnswer, HttpRequest, Repeat, Transport
from dfslib.wire import routes
from dfslib.wire.attributes import exact_bytes
from dfslib.wire.projects import ProjectBody, ProjectsBody

Limit = int | Literal["none"] | None
"""A new limit: None leaves it as it is, and `"none"` removes it."""


class ProjectInfo(Result, frozen=True):
    """A project: a directory with usage counters and an optional quota. `id` is the directory's inode number.

    `state` is `ready`, `marking` while its existing files are being counted, or `removing`. `bytes` is its file data,
    without holes and replicas. That includes `unnamed_bytes`: unfinished uploads, and deleted files that are not freed
    yet. `files` counts inodes of all types, including the `directories`. A limit is None if there is none.
    `shared_files` have hard links both inside and outside. The files of its `exports` are not counted.
    """

    id: int
    path: str
    state: str
    bytes: int
    files: int
    directories: int
    max_bytes: int | None
    max_files: int | None
    unnamed_bytes: int
    shared_files: int
    exports: int


def existing(
    transport: Transport, path: RemotePath, *, containing: bool = False, flush: bool = False
) -> list[ProjectInfo]:
    answer = _send(transport, "GET", routes.PROJECTS, path, query(containing=containing, flush=flush))
    return [_info(one) for one in transport.decode(answer, ProjectsBody).projects]


def change(
    transport: Transport, method: str, route: str, path: RemotePath, *, max_bytes: Limit = None,
    max_files: Limit = None, parents: bool = False,
) -> ProjectInfo:  # fmt: skip
    """Send a request that returns the changed project."""
    answer = _send(transport, method, route, path, query(max_bytes=max_bytes, max_files=max_files, parents=parents))
    return _info(transport.decode(answer, ProjectBody))


def remove(transport: Transport, path: RemotePath) -> None:
    _send(transport, "DELETE", routes.PROJECTS, path, "")


def _send(transport: Transport, method: str, route: str, path: RemotePath, text: str) -> HttpAnswer:
    target = route + remote_paths.target(path, text).removeprefix(routes.FS)
    if method == "GET":
        return transport.send(HttpRequest(method, target, filename=os.fspath(path)))
    return transport.send(
        HttpRequest(method, target, repeat=Repeat.ONCE, filename=os.fspath(path), server_message=True)
    )


def _info(body: ProjectBody) -> ProjectInfo:
    path = os.fsdecode(exact_bytes(body.path, body.path_bytes))
    return ProjectInfo(**fields_of(body, ProjectInfo) | {"path": path})
