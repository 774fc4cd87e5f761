"""Requests for snapshots and history: old versions, deleted entries, differences, restores and purges."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from datetime import datetime
from typing import Any

from msgspec.structs import asdict, replace

from dfslib.client import remote_paths
from dfslib.client.operations import Operations, directory_request, format_time, query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import (
    Contents,
    Difference,
    NewSnapshot,
    Removal,
    Restored,
    Schedules,
    SnapshotInfo,
    Version,
    Versions,
    info_of_body,
    result_of,
)
from dfslib.client.transfers import raise_error
from dfslib.client.transport import GONE, Repeat, Transport
from dfslib.errors import DfsError
from dfslib.model import SNAPSHOTS
from dfslib.wire import routes
from dfslib.wire.attributes import exact_bytes
from dfslib.wire.snapshots import (
    PurgeBody,
    RestoreBody,
    VersionBody,
    VersionsBody,
)


def view_of(directory: RemotePath, name: str) -> str:
    """Return the path at which a directory can be read as it is in the snapshot `name`."""
    return os.fsdecode(remote_paths.join(remote_paths.join(remote_paths.plain(directory), SNAPSHOTS), name))


class Snapshots:
    """The methods of `HttpNameNode` for snapshots and history."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    def history(self, path: RemotePath) -> Versions:
        """Return the versions of a path, newest first. Raises FileNotFoundError if it has none and is not live."""
        return self._versions(path, "op=versions")

    def deleted(self, path: RemotePath = "/", *, limit: int | None = None, after: str | None = None) -> Versions:
        """Return the deleted entries below a directory, sorted by path. A directory stands for everything in it.

        The result has up to `limit` entries, at most 10,000. If it has `more`, pass its `after` to get the next ones.
        """
        while True:
            found = self._versions(path, query(op="deleted", limit=limit, after=after))
            if found.versions or found.missing or (after := found.after) is None:
                return found

    def undelete(
        self,
        path: RemotePath,
        *,
        snapshot: str | None = None,
        at: float | datetime | None = None,
        to: RemotePath | None = None,
        force: bool = False,
        on_error: Callable[[OSError], None] = raise_error,
    ) -> Restored:
        """Restore a file or a tree from history, with its owners, times, links and extended attributes.

        The source is `snapshot`, which may be that of any version that `history` lists, or what the path had at the
        time `at` (seconds since the epoch, or a datetime), or else its newest version. Without either, a directory that
        still exists gets back each entry that `deleted` lists, and `on_error` is called for those that fail.

        `to` is the full path of the result, by default `path`. Directories are merged. Existing files are kept unless
        `force` is set; if the path itself is such a file, FileExistsError is raised.
        """
        if snapshot is not None and at is not None:
            raise ValueError("give either a snapshot or a time, not both")
        live = Operations(self.transport).find(path, follow=False)
        if live is not None and live.is_dir and snapshot is None and at is None:
            return self._restore_deleted(path, to, force, on_error)
        at_s = at.timestamp() if isinstance(at, datetime) else at
        return self._restore(path, snapshot, None if at_s is None else format_time(round(at_s * 1e9)), to, force)

    def snapshots(self, path: RemotePath = "/", *, sizes: bool = False) -> list[SnapshotInfo]:
        """Return the snapshots that contain a directory, and those of its subdirectories, oldest first.

        With `sizes`, also report what deleting each one would free.
        """
        request = directory_request("GET", routes.SNAPSHOTS, path, query(sizes=sizes))
        return self.transport.call(request, list[SnapshotInfo], "snapshots")

    def create_snapshot(
        self, path: RemotePath, name: str, *, ttl_s: int | None = None, lock_s: int | None = None
    ) -> NewSnapshot:
        """Take a snapshot of a directory, readable at `path/.snapshots/name`. Raises FileExistsError for a used name.

        It has every file that was closed on any mount before the call. With `ttl_s`, it deletes itself after that time.
        `lock_s` is as for `lock_snapshot`.
        """
        text = query(name=snapshot_name(name), ttl=ttl_s, lock=lock_s)
        return new_snapshot_of(self.transport.call(directory_request("POST", routes.SNAPSHOTS, path, text), dict))

    def lock_snapshot(self, path: RemotePath, name: str, lock_s: int) -> SnapshotInfo:
        """Lock a snapshot for `lock_s` seconds from now, or extend its lock. Needs an admin token.

        This cannot be undone: until then, no token can delete the snapshot, purge from it or shorten the lock.
        """
        text = query(name=snapshot_name(name), lock=lock_s)
        return self.transport.call(directory_request("PUT", routes.SNAPSHOTS, path, text), SnapshotInfo)

    def delete_snapshot(self, path: RemotePath, name: str) -> None:
        """Delete a snapshot of a directory. Needs an admin token. Raises PermissionError if it is locked."""
        text = query(name=snapshot_name(name))
        self.transport.send(
            directory_request("DELETE", routes.SNAPSHOTS, path, text, repeat=Repeat.ALWAYS, done_codes=GONE)
        )

    def diff_snapshots(self, path: RemotePath, old: str, new: str | None = None) -> list[Difference]:
        """Return what changed in a directory from the snapshot `old` to `new`, or to the live tree. Sorted by path."""
        text = query(op="diff", to=None if new is None else snapshot_name(new), **{"from": snapshot_name(old)})
        found = self.transport.call(
            directory_request("GET", routes.HISTORY, path, text), list[Difference], "differences"
        )
        return sorted(found, key=lambda one: one.path.split("/"))  # stable, so a removal precedes its replacement

    def rollback(self, path: RemotePath, name: str) -> Restored:
        """Make a directory equal to a snapshot, after taking a snapshot of its present state.

        This is not atomic. After an interruption, call it again.
        """
        return self._steps(path, "op=rollback", snapshot_name(name))

    def purge(self, path: RemotePath) -> int:
        """Remove the files at or below `path` from all versions and snapshots, for good, and return their number.

        Live files stay. Needs an admin token. If a locked snapshot has some of the files, the others are purged, and
        PermissionError is raised.
        """
        request = directory_request("DELETE", routes.HISTORY, path, repeat=Repeat.ALWAYS)
        while not (body := self.transport.call(request, PurgeBody)).done:
            pass  # the namenode waits before each answer
        return body.files

    def snapshot_schedules(self, path: RemotePath = "/") -> Schedules:
        """Return whether automatic snapshots are on, and the schedules of a directory and its subdirectories."""
        return self.transport.call(directory_request("GET", routes.SCHEDULES, path), Schedules)

    def set_snapshot_schedule(
        self, path: RemotePath, *, hourly: int | None = None, daily: int | None = None, monthly: int | None = None,
        lock_s: int | None = None,
    ) -> None:  # fmt: skip
        """Set how many snapshots of each kind a directory keeps. Needs an admin token.

        None leaves a kind unchanged. 0 stops it, and leaves its snapshots. Each snapshot from now on is locked for
        `lock_s` seconds; 0 stops that, and None leaves it unchanged.
        """
        text = query(hourly=hourly, daily=daily, monthly=monthly, lock=lock_s)
        self.transport.send(directory_request("PUT", routes.SCHEDULES, path, text))

    def remove_snapshot_schedule(self, path: RemotePath) -> None:
        """Remove a directory's schedule, but not its snapshots. Needs an admin token."""
        self.transport.send(directory_request("DELETE", routes.SCHEDULES, path))

    def set_auto_snapshots(self, on: bool) -> None:
        """Turn automatic snapshots on or off. The existing ones expire as usual. Needs an admin token."""
        self.transport.send(directory_request("PUT", routes.SCHEDULES, "/", query(auto="true" if on else "false")))

    def _restore_deleted(
        self, path: RemotePath, to: RemotePath | None, force: bool, on_error: Callable[[OSError], None]
    ) -> Restored:
        """Restore the newest version of each deleted entry below a directory."""
        top = remote_paths.plain(path).rstrip("/")
        results: list[Restored] = []
        after = None
        while True:
            deleted = self.deleted(path, after=after)
            for version in deleted.versions:
                try:
                    target = None if to is None else remote_paths.join(to, _below(top, version.path))
                    done = self._restore(version.path, version.snapshot, None, target, force)
                    results.append(replace(done, may_be_older=version.may_be_older))
                except OSError as error:
                    on_error(error)
            missing = deleted.missing
            if to is not None:
                missing = tuple(os.fsdecode(remote_paths.join(to, one.removeprefix(f"{top}/"))) for one in missing)
            results.append(Restored((), 0, 0, 0, None, missing))
            if (after := deleted.after) is None:
                return _total(results)

    def _restore(
        self, path: RemotePath, snapshot: str | None, at: str | None, to: RemotePath | None, force: bool
    ) -> Restored:
        text = query(op="restore", to=None if to is None else remote_paths.absolute(to), force=force)
        return self._steps(path, text, None if snapshot is None else snapshot_name(snapshot), at)

    def _steps(self, path: RemotePath, text: str, snapshot: bytes | None, at: str | None = None) -> Restored:
        def send(step: str) -> RestoreBody:
            return self.transport.call(directory_request("POST", routes.HISTORY, path, step), RestoreBody)

        return run_steps(send, text, snapshot, at)

    def _versions(self, path: RemotePath, text: str) -> Versions:
        body = self.transport.decode(
            self.transport.send(directory_request("GET", routes.HISTORY, path, text)), VersionsBody
        )
        return Versions(tuple(map(_version_of, body.versions)), body.more, body.after, tuple(body.missing))


def run_steps(send: Callable[[str], RestoreBody], text: str, snapshot: bytes | None, at: str | None = None) -> Restored:
    """Run a restore or a rollback to its end. Later steps name the snapshot of the first, as newer ones appear."""
    results: list[Restored] = []
    after = None
    while True:
        try:
            body = send("&".join(filter(None, [text, query(snapshot=snapshot, at=at, after=after)])))
        except OSError as error:
            _name_entry(error)
            raise
        counts = body.restored, body.kept, body.removed
        results.append(Restored((body.snapshot,), *counts, body.saved_as, tuple(body.missing), body.may_be_older))
        if body.after is None:
            return _total(results)
        snapshot, at, after = snapshot_name(body.snapshot), None, body.after


def _name_entry(error: OSError) -> None:
    """Make the error of a restore name the entry at which it stopped, if that is not the requested path."""
    if isinstance(cause := error.__cause__, DfsError) and cause.path and error.filename is not None:
        requested = os.fsencode(error.filename).decode("utf-8", "replace")
        if cause.path.strip("/") != requested.strip("/"):
            error.filename = cause.path


def new_snapshot_of(body: dict[str, Any]) -> NewSnapshot:
    return result_of(body["snapshot"] | {"exports": body["exports"]}, NewSnapshot)


def snapshot_name(name: str) -> bytes:
    """Encode a snapshot's name for a query. Raises ValueError if it is empty."""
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


def _version_of(body: VersionBody) -> Version:
    source = _path(body.attr.path, body.attr.path_bytes)
    removal = None if body.removal is None else Removal(**asdict(body.removal))
    contents = None if body.contents is None else Contents(**asdict(body.contents))
    path, info = _path(body.path, body.path_bytes), info_of_body(body.attr)
    return Version(path, body.snapshot, body.snapshot_ns, source, info, removal, contents, body.may_be_older)


def _total(results: list[Restored]) -> Restored:
    return Restored(
        tuple(dict.fromkeys(name for one in results for name in one.snapshots)),
        sum(one.restored for one in results),
        sum(one.kept for one in results),
        sum(one.removed for one in results),
        next((one.saved_as for one in results if one.saved_as), None),
        tuple(dict.fromkeys(path for one in results for path in one.missing)),
        any(one.may_be_older for one in results),
    )
