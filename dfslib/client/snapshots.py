"""Requests for snapshots and history: old versions, deleted entries, differences, restores and purges."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from datetime import datetime

from dfslib.client import remote_paths
from dfslib.client.operations import format_time, query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import (
    Difference,
    NewSnapshot,
    Restored,
    SnapshotInfo,
    Version,
    Versions,
    fields_of,
    info_of_body,
)
from dfslib.client.transport import CHANGE_ANSWER_S, HttpAnswer, HttpRequest, Repeat, Transport
from dfslib.model import SNAPSHOTS
from dfslib.wire import routes
from dfslib.wire.attributes import exact_bytes
from dfslib.wire.snapshots import (
    DifferencesBody,
    NewSnapshotBody,
    PurgeBody,
    RestoreBody,
    SnapshotBody,
    SnapshotsBody,
    VersionBody,
    VersionsBody,
)


def view_of(directory: RemotePath, name: str) -> str:
    """Return the path at which a directory can be read as it is in the snapshot `name`."""
    return os.fsdecode(remote_paths.join(remote_paths.join(remote_paths.plain(directory), SNAPSHOTS), name))


class Snapshots:
    """Sends the requests of `/snapshots` and `/history`. The methods of `HttpNameNode` describe the arguments."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def existing(self, path: RemotePath, *, sizes: bool = False) -> list[SnapshotInfo]:
        answer = self._send("GET", routes.SNAPSHOTS, path, query(sizes=sizes))
        return [_info_of(one) for one in self._transport.decode(answer, SnapshotsBody).snapshots]

    def create(self, path: RemotePath, name: str, ttl_s: int | None = None) -> NewSnapshot:
        answer = self._send("POST", routes.SNAPSHOTS, path, query(name=_name(name), ttl=ttl_s), Repeat.ONCE)
        body = self._transport.decode(answer, NewSnapshotBody)
        return NewSnapshot(**fields_of(_info_of(body.snapshot), SnapshotInfo), exports=tuple(body.exports))

    def delete(self, path: RemotePath, name: str) -> None:
        self._send("DELETE", routes.SNAPSHOTS, path, query(name=_name(name)), done_codes=frozenset({"ENOENT"}))

    def differences(self, path: RemotePath, old: str, new: str | None = None) -> list[Difference]:
        text = query(op="diff", to=None if new is None else _name(new), **{"from": _name(old)})
        body = self._transport.decode(self._send("GET", routes.HISTORY, path, text), DifferencesBody)
        found = [Difference(one.change, _path(one.path, one.path_bytes), one.type) for one in body.differences]
        return sorted(found, key=lambda one: one.path.split("/"))  # stable, so a removal precedes its replacement

    def versions(self, path: RemotePath) -> Versions:
        return self._versions(path, "op=versions")

    def deleted(self, path: RemotePath) -> Versions:
        return self._versions(path, "op=deleted")

    def undelete(
        self,
        path: RemotePath,
        *,
        snapshot: str | None,
        at: float | datetime | None,
        to: RemotePath | None,
        force: bool,
        is_directory: bool,
        on_error: Callable[[OSError], None],
    ) -> Restored:
        """Restore a path from history. `is_directory` says whether it exists now as a directory."""
        if snapshot is not None and at is not None:
            raise ValueError("give either a snapshot or a time, not both")
        if is_directory and snapshot is None and at is None:
            return self._restore_deleted(path, to, force, on_error)
        at_s = at.timestamp() if isinstance(at, datetime) else at
        return self._restore(path, snapshot, None if at_s is None else format_time(round(at_s * 1e9)), to, force)

    def rollback(self, path: RemotePath, name: str) -> Restored:
        return self._steps(path, "op=rollback", _name(name))

    def purge(self, path: RemotePath) -> int:
        while not (body := self._transport.decode(self._send("DELETE", routes.HISTORY, path, ""), PurgeBody)).done:
            pass  # the namenode waits before each answer
        return body.files

    def _restore_deleted(
        self, path: RemotePath, to: RemotePath | None, force: bool, on_error: Callable[[OSError], None]
    ) -> Restored:
        """Restore each deleted entry below a directory from the newest snapshot that has it."""
        top = remote_paths.plain(path).rstrip("/")
        tried: set[str] = set()
        results: list[Restored] = []
        while True:
            deleted = self.deleted(path)
            untried = [version for version in deleted.versions if version.path not in tried]
            for version in untried:
                tried.add(version.path)
                try:
                    target = None if to is None else remote_paths.join(to, _below(top, version.path))
                    results.append(self._restore(version.path, version.snapshot, None, target, force))
                except OSError as error:
                    on_error(error)
            if not deleted.more:
                return _total(results)
            if not untried:  # entries that failed, or were restored elsewhere, still fill the list
                text = "only some of the deleted entries were restored: continue with each subdirectory, or give a time"
                on_error(OSError(errno.E2BIG, text, os.fspath(path)))
                return _total(results)

    def _restore(
        self, path: RemotePath, snapshot: str | None, at: str | None, to: RemotePath | None, force: bool
    ) -> Restored:
        text = query(op="restore", to=None if to is None else remote_paths.absolute(to), force=force)
        return self._steps(path, text, None if snapshot is None else _name(snapshot), at)

    def _steps(self, path: RemotePath, text: str, snapshot: bytes | None, at: str | None = None) -> Restored:
        """Run a restore or a rollback to its end. Later steps name the snapshot of the first, as newer ones appear."""
        results: list[Restored] = []
        after = None
        while True:
            step = "&".join(filter(None, [text, query(snapshot=snapshot, at=at, after=after)]))
            body = self._transport.decode(self._send("POST", routes.HISTORY, path, step, Repeat.ONCE), RestoreBody)
            results.append(Restored((body.snapshot,), body.restored, body.kept, body.removed, body.saved_as))
            if body.after is None:
                return _total(results)
            snapshot, at, after = _name(body.snapshot), None, body.after

    def _versions(self, path: RemotePath, text: str) -> Versions:
        body = self._transport.decode(self._send("GET", routes.HISTORY, path, text), VersionsBody)
        return Versions(tuple(map(_version_of, body.versions)), body.more)

    def _send(
        self,
        method: str,
        route: str,
        path: RemotePath,
        text: str,
        repeat: Repeat = Repeat.ALWAYS,
        done_codes: frozenset[str] = frozenset(),
    ) -> HttpAnswer:
        request = HttpRequest(
            method,
            remote_paths.target(path, text, route),
            repeat=repeat,
            filename=os.fspath(path),
            server_message=True,
            done_codes=done_codes,
            answer_timeout_s=None if method == "GET" else CHANGE_ANSWER_S,  # a change may wait for mounts to flush
        )
        return self._transport.send(request)


def _name(name: str) -> bytes:
    if not name:
        raise ValueError("the name of a snapshot must not be empty")
    return os.fsencode(name)


def _path(text: str, encoded: str) -> str:
    return os.fsdecode(exact_bytes(text, encoded))


def _below(top: str, path: str) -> str:
    """Return `path` relative to the directory `top`."""
    if not path.startswith(f"{top}/"):
        raise OSError(errno.EINVAL, f"not below {top}: give the directory without symbolic links and '..'", path)
    return path[len(top) + 1 :]


def _info_of(body: SnapshotBody) -> SnapshotInfo:
    return SnapshotInfo(**fields_of(body, SnapshotInfo) | {"path": _path(body.path, body.path_bytes)})


def _version_of(body: VersionBody) -> Version:
    source = _path(body.attr.path, body.attr.path_bytes)
    return Version(_path(body.path, body.path_bytes), body.snapshot, body.snapshot_ns, source, info_of_body(body.attr))


def _total(results: list[Restored]) -> Restored:
    return Restored(
        tuple(dict.fromkeys(name for one in results for name in one.snapshots)),
        sum(one.restored for one in results),
        sum(one.kept for one in results),
        sum(one.removed for one in results),
        next((one.saved_as for one in results if one.saved_as), None),
    )
