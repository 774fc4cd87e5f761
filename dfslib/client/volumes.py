"""The methods of `HttpNameNode` for volumes, and their requests."""

from __future__ import annotations

import os
from typing import Literal, TypeVar

from dfslib.client import remote_paths
from dfslib.client.operations import format_time, query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import NewSnapshot, Restored, Result, VolumeInfo
from dfslib.client.snapshots import new_snapshot_of, run_steps, snapshot_name
from dfslib.client.transport import HttpAnswer, HttpRequest, Repeat, Transport, os_error
from dfslib.errors import InvalidArgument
from dfslib.version import VERSION
from dfslib.wire import routes
from dfslib.wire.paths import encode_name
from dfslib.wire.snapshots import RestoreBody
from dfslib.wire.volumes import (
    DEFINITIONS,
    Access,
    TakeoverBody,
    VolumeOptions,
    check_volume_name,
)

T = TypeVar("T")


class _Page(Result, frozen=True):
    volumes: list[VolumeInfo]
    next: str | None = None


class _CloneStep(Result, frozen=True):
    volume: VolumeInfo
    after: str | None = None


class Volumes:
    """The methods of `HttpNameNode` for volumes.

    `definitions` is the directory that the volume plugin was given with `--definitions`; each has its own names. A
    volume that is in use raises OSError(EBUSY), and one that does not exist FileNotFoundError.
    """

    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    def volumes(
        self, *, definitions: RemotePath | None = None, removed: bool = False, sizes: bool = False
    ) -> list[VolumeInfo]:
        """Return the volumes that the token may see, sorted by name, or else all those of `definitions`.

        `removed` adds the removed volumes whose directory is left behind. `sizes` also measures the volumes that are
        not projects, unless they have very many files.
        """
        found: list[VolumeInfo] = []
        after = None
        while True:
            text = query(definitions=_path(definitions), removed=removed, sizes=sizes, after=after)
            page = self.transport.call(HttpRequest("GET", f"{routes.VOLUMES}?{text}", server_message=True), _Page)
            found += page.volumes
            if (after := page.next) is None:
                return sorted(found, key=lambda one: (one.name, one.definitions))

    def volume(self, name: str, *, removed: bool = False, definitions: RemotePath = DEFINITIONS) -> VolumeInfo:
        """Return a volume, or with `removed` also a removed one. Raises PermissionError if the token may not see it."""
        return self._ask_volume("GET", name, definitions, query(removed=removed), VolumeInfo)

    def create_volume(
        self, name: str, *, subdir: RemotePath | None = None, access: Access | None = None, create: bool = False,
        size: int | None = None, uid: int | None = None, gid: int | None = None, mode: int | None = None,
        token_file: str | None = None, timeout: float | None = None, definitions: RemotePath = DEFINITIONS,
    ) -> VolumeInfo:  # fmt: skip
        """Create a volume, or return it if it exists. Raises FileExistsError if it differs in a way that matters.

        - `subdir`: its directory, which must exist unless `create` is set. By default `/volumes/NAME` is created.
        - `access`: `exclusive` (the default), `shared` or `ro`.
        - `size`: its quota in bytes.
        - `uid`, `gid`, `mode`: those of the directory, if it is created.
        - `token_file`: the file on each host that holds the token to mount with.
        - `timeout`: the seconds after which calls fail in an outage. By default they wait.
        """
        options = VolumeOptions(
            subdir=_path(subdir), access=access, create=create, size=size, uid=uid, gid=gid, mode=mode,
            token_file=token_file, timeout=timeout,
        )  # fmt: skip
        return self._ask_volume("PUT", name, definitions, query(**options.as_text()), VolumeInfo)

    def import_volume(
        self, name: str, subdir: RemotePath, token_file: str | None = None, created_ns: int | None = None,
        removed: bool = False, *, access: Access | None = None, timeout: float | None = None,
        definitions: RemotePath = DEFINITIONS,
    ) -> VolumeInfo:  # fmt: skip
        """Define a volume that is known from elsewhere, unless the name was defined before. Its directory is created at
        the first mount. Return the cluster's record, whose state may be `removed`.
        """
        options = VolumeOptions(subdir=_path(subdir), token_file=token_file, access=access, timeout=timeout)
        created = None if created_ns is None else format_time(created_ns)
        text = query(op="import", created=created, removed=removed, **options.as_text())
        return self._ask_volume("POST", name, definitions, text, VolumeInfo)

    def set_volume(
        self, name: str, *, access: Access | None = None, size: int | Literal["none"] | None = None,
        timeout: float | Literal["none"] | None = None, definitions: RemotePath = DEFINITIONS,
    ) -> VolumeInfo:  # fmt: skip
        """Change a volume. None leaves a setting as it is, and `"none"` removes it. `size` needs an admin token."""
        text = query(op="set", access=access, size=size, timeout=None if timeout is None else str(timeout))
        return self._ask_volume("POST", name, definitions, text, VolumeInfo)

    def remove_volume(
        self, name: str, *, data: bool = False, snapshots: bool = False, definitions: RemotePath = DEFINITIONS
    ) -> None:
        """Remove a volume. With `data`, also remove its directory, or the one that it has left behind.

        `snapshots` also deletes the directory's snapshots, which otherwise raise PermissionError. That needs an admin.
        """
        self._send_volume("DELETE", name, definitions, query(data=data, snapshots=snapshots))

    def clone_volume(
        self, name: str, new_name: str, *, snapshot: str | None = None, subdir: RemotePath | None = None,
        access: Access | None = None, token_file: str | None = None, definitions: RemotePath = DEFINITIONS,
    ) -> VolumeInfo:  # fmt: skip
        """Create a volume with the files, quota and options of another, as it is now or was in `snapshot`.

        No data is copied. After an interruption, call this again.
        """
        options = VolumeOptions(subdir=_path(subdir), access=access, token_file=token_file)
        label = None if snapshot is None else snapshot_name(snapshot)
        after = None
        while True:
            text = query(op="clone", to=os.fsencode(new_name), snapshot=label, after=after, **options.as_text())
            body = self._ask_volume("POST", name, definitions, text, _CloneStep)
            if (after := body.after) is None:
                return body.volume

    def snapshot_volume(
        self, name: str, snapshot: str, *, ttl_s: int | None = None, definitions: RemotePath = DEFINITIONS
    ) -> NewSnapshot:
        """Take a snapshot of a volume's directory, as `create_snapshot` does. The volume may be in use."""
        text = query(op="snapshot", name=snapshot_name(snapshot), ttl=ttl_s)
        return new_snapshot_of(self._ask_volume("POST", name, definitions, text, dict))

    def rollback_volume(self, name: str, snapshot: str, *, definitions: RemotePath = DEFINITIONS) -> Restored:
        """Roll back a volume's directory, as `rollback` does. It cannot be mounted until that has finished."""
        return run_steps(
            lambda text: self._ask_volume("POST", name, definitions, text, RestoreBody),
            "op=rollback",
            snapshot_name(snapshot),
        )

    def take_over_volume(
        self, name: str, *, host: str | None = None, definitions: RemotePath = DEFINITIONS
    ) -> list[str]:
        """Fence all hosts that use a volume, or only `host`, and return their names. Unflushed writes are cut off."""
        return self._ask_volume("POST", name, definitions, query(op="takeover", host=host), TakeoverBody).hosts

    def report_host(self, host: str, *, leaving: bool = False) -> None:
        """Send the heartbeat of a host's volume plugin. It counts as missing if those end without `leaving`."""
        text = query(host=host, version=VERSION, leaving=leaving)
        self.transport.send(HttpRequest("POST", f"{routes.CLUSTER_HOST}?{text}", server_message=True))

    def _ask_volume(self, method: str, name: str, definitions: RemotePath, text: str, kind: type[T]) -> T:
        return self.transport.convert(self._send_volume(method, name, definitions, text), kind)

    def _send_volume(self, method: str, name: str, definitions: RemotePath, text: str) -> HttpAnswer:
        try:
            check_volume_name(name)  # a name such as `..` would lead to another route
        except InvalidArgument as error:
            raise os_error(error, None) from None
        parameters = "&".join(filter(None, [text, query(definitions=_path(definitions))]))
        target = f"{routes.VOLUMES}/{encode_name(name.encode())}?{parameters}"
        repeat = Repeat.ALWAYS if method == "GET" else Repeat.ONCE
        return self.transport.send(HttpRequest(method, target, repeat=repeat, server_message=True))


def _path(path: RemotePath | None) -> str | None:
    return None if path is None else remote_paths.plain(path)
