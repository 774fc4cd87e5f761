"""`DFS_AUDIT=changes`: one line of `dfs.audit` for each change that a client makes."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

from msgspec.structs import asdict, replace

from dfslib.model import ROOT, FileType, InodeId
from dfslib.namenode.history.schedules import schedule
from dfslib.namenode.operations import erasure, projects, snapshots
from dfslib.namenode.operations.by_path import changes
from dfslib.namenode.operations.by_path.contents import Assemble, Copied, Joined, Uploaded
from dfslib.namenode.operations.by_path.crossing import Discard, Stage
from dfslib.namenode.operations.by_path.literal import absolute
from dfslib.namenode.operations.by_path.trees import ApplyBatch
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.lifecycle import Expire
from dfslib.namenode.operations.volumes.changes import ImportVolume, VolumeOperation
from dfslib.runtime.audit import ANONYMOUS, audit
from dfslib.runtime.logs import Event, event
from dfslib.tree import records, users
from dfslib.tree.operations import attributes, contents, names
from dfslib.tree.operations.mount_requests import Follow
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByNumber, ByPath, Inode, Named, Place, UnusedName
from dfslib.tree.tokens import find_token
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.trees import Action, Change

_Fields = dict[str, object]
_NOT_LOGGED: Final = (attributes.NoteAccess, Assemble, Stage, Discard)
"""Reads, and the steps that prepare a large copy or move."""
_DEPTH_MAX: Final = 256
"""The most components in a logged path. Renames can nest directories without limit."""
_CREATES: Final = {FileType.DIRECTORY: "mkdir", FileType.SYMLINK: "symlink"}


class ChangeAudit:
    """Writes an audit log line for each change that a client makes. Implements `Audit` (operations/service.py)."""

    def __init__(self) -> None:
        audit.setLevel(logging.INFO)  # DFS_LOG_LEVEL must not turn off an audit that was requested

    def recording(self, txn: ReadTxn, operation: Operation, context: Context, lines: list[Event]) -> Operation:
        recorded = _Recorded(operation, txn, _actor(txn, context), context.who.user is None, lines)
        return self._wrapped(operation, recorded)

    def write(self, lines: Sequence[Event], *, is_confirmed: bool) -> None:
        for line in lines:
            audit.info(line if is_confirmed else event(line.what, **line.values, outcome="unconfirmed"))

    def _wrapped(self, operation: Operation, like: _Recorded) -> Operation:
        if isinstance(operation, _NOT_LOGGED) or (
            isinstance(operation, changes.PathOperation) and not operation.action
        ):
            return operation
        if isinstance(operation, Follow):  # a path is valid only at the time of its operation in the batch
            steps = [replace(one, operation=self._wrapped(one.operation, like)) for one in operation.steps]
            return replace(operation, steps=steps)
        return replace(like, operation=operation)


class _Recorded(Operation, frozen=True):
    """Wraps `operation` so that running it also appends an audit log line to `lines`.

    `unrestricted` is the same transaction without permission checks, used to find paths.
    """

    operation: Operation
    unrestricted: ReadTxn
    actor: _Fields
    is_root: bool
    lines: list[Event]

    def run(self, txn: Txn, now_ns: int) -> Done:
        operation = self.operation
        if isinstance(operation, ApplyBatch):
            done = operation.run(txn, now_ns)
            self.lines.extend(
                event("change", **_describe_change(operation, one), **self.actor) for one in operation.changes
            )
            return done
        if isinstance(operation, Expire):
            done = operation.run(txn, now_ns)
            self.lines.extend(event("change", action="expire", **one.fields, **self.actor) for one in operation.expired)
            return done
        fields = self._describe()
        done = operation.run(txn, now_ns)
        if isinstance(operation, names.Create | names.MakeDirectories | ImportVolume) and not done.created:
            return done
        self.lines.append(event("change", **fields, **self.actor, **self._caller()))
        return done

    def _caller(self) -> _Fields:
        """Return the uid of the process on a mount, and the user who has that uid if the mount acts as root."""
        if "mount" not in self.actor or (uid := _caller_uid(self.operation)) is None:
            return {}
        user = users.find_user_by_uid(self.unrestricted, uid) if self.is_root else None
        return {"caller_uid": uid} if user is None else {"caller_uid": uid, "caller": user.name}

    def _describe(self) -> _Fields:
        operation, path = self.operation, self._path
        match operation:
            case VolumeOperation(volume):
                given = {name: value for name, value in operation.details().items() if value is not None}
                return {"action": operation.action, "volume": volume.name, "definitions": volume.definitions, **given}
            case changes.Put(place, Copied(source)):
                return {"action": "copy", "path": path(source), "to": path(place)}
            case changes.Put(place, content):
                size = sum(content.parts.sizes) if isinstance(content, Joined) else getattr(content, "size", 0)
                return {"action": "put", "path": path(place), "size": size}
            case changes.Append(place, Uploaded(size=size)):
                return {"action": "append", "path": path(place), "size": size}
            case changes.PathOperation(place) if not isinstance(operation, changes.Delete):
                return {"action": operation.action, "path": path(place)}
            case changes.Copy(source, target):
                return {"action": "copy", "path": path(source), "to": path(target)}
            case changes.Move(source, target):
                return {"action": "rename", "path": path(source), "to": path(target)}
            case names.Create(place, new):
                link = {"target": _text(new.target)} if new.type is FileType.SYMLINK else {}
                return {"action": _CREATES.get(new.type, "create"), "path": path(place), **link}
            case names.CreateUnnamed(place):
                return {"action": "create-unnamed", "path": path(ByNumber(place.parent))}
            case names.MakeDirectories(target):
                return {"action": "mkdir", "path": _text(target.raw)}
            case names.Remove(place, what) | changes.Delete(place, what):
                return {"action": "delete-tree" if what is names.RemovalKind.TREE else "delete", "path": path(place)}
            case names.Rename(source, target, _, exchange):
                action = "exchange" if exchange else "rename-whiteout" if operation.whiteout else "rename"
                return {"action": action, "path": path(source), "to": path(target)}
            case names.Link(inode, place):
                return {"action": "link", "path": path(inode), "to": path(place)}
            case contents.Write(inode):
                return {"action": "append" if operation.append else "write", "path": path(inode)}
            case contents.Punch(inode):
                return {"action": "punch", "path": path(inode)}
            case contents.CopyRange(part, ino):
                return {"action": "copy", "path": path(ByNumber(part.ino)), "to": path(ByNumber(ino))}
            case attributes.SetAttributes(inode, change, size):
                values = asdict(change) | {"mode": None if change.mode is None else f"{change.mode:04o}", "size": size}
                given = {name: value for name, value in values.items() if value is not None}
                return {"action": "setattr" if size is None else "truncate", "path": path(inode), **given}
            case snapshots.TakeSnapshot(inode, name):
                lock = {"lock_s": operation.lock_ns // 10**9} if operation.lock_ns else {}
                return {"action": "snapshot", "path": path(inode), "name": _text(name), **lock}
            case snapshots.LockSnapshot(target, name, lock_ns):
                lock = {"lock_s": lock_ns // 10**9}
                return {"action": "lock-snapshot", "path": _text(target.raw), "name": _text(name), **lock}
            case snapshots.DeleteSnapshot(target, name):
                return {"action": "delete-snapshot", "path": _text(target.raw), "name": _text(name)}
            case erasure.EnableErasure(inode, scheme, after_s, force):
                asked = {"scheme": str(scheme or "default"), "after_s": after_s, "force": force}
                return {"action": "ec-enable", "path": path(inode), **asked}
            case erasure.DisableErasure(inode):
                return {"action": "ec-disable", "path": path(inode)}
            case schedule.SetSchedule(inode, kept, length_ns):
                lock = {} if length_ns is None else {"lock_s": length_ns // 10**9}
                counts = {kind.value: count for kind, count in kept.items()}
                return {"action": "schedule", "path": path(inode), **counts, **lock}
            case schedule.RemoveSchedule(target):
                return {"action": "delete-schedule", "path": _text(target.raw)}
            case schedule.SwitchAutomatic(on):
                return {"action": "auto-snapshots-on" if on else "auto-snapshots-off", "path": "/"}
            case snapshots.RestorePart(inode, _, place):
                return {
                    "action": "restore",
                    "path": path(inode),
                    "to": path(place),
                    "mode": operation.mode.name.lower(),
                }
            case attributes.Touch(place):
                return {"action": "touch", "path": path(place)}
            case attributes.SetXattr(inode, name):
                return {"action": "setxattr", "path": path(inode), "name": _text(name)}
            case attributes.SetAcl(inode, name, value):
                return {"action": "setxattr" if value else "removexattr", "path": path(inode), "name": _text(name)}
            case attributes.RemoveXattr(inode, name):
                return {"action": "removexattr", "path": path(inode), "name": _text(name)}
            case projects.SetProject(place):
                limits = {"max_bytes": operation.max_bytes, "max_files": operation.max_files}
                given = {name: limit.value or "none" for name, limit in limits.items() if limit is not None}
                return {"action": "set-quota" if given else "create-project", "path": path(place), **given}
            case projects.MakeProjectDirectory(place, max_bytes, max_files):
                given = {"max_bytes": max_bytes or "none", "max_files": max_files or "none"}
                return {"action": "create-project", "path": path(place), **given}
            case projects.RemoveQuota(place):
                return {"action": "remove-quota", "path": path(place)}
            case projects.RemoveProject(place):
                return {"action": "remove-project", "path": path(place)}
        return {"action": type(operation).__name__}

    def _path(self, where: Place | Inode) -> str:
        if isinstance(where, UnusedName):
            return _text(where.chosen(self.unrestricted).raw)
        if isinstance(where, ByPath):
            return _text(b"/" + b"/".join(absolute(self.unrestricted, where.target)))
        if isinstance(where, Named):
            return _path_of(self.unrestricted, where.parent, where.name)
        return _path_of(self.unrestricted, where.number(self.unrestricted))  # type: ignore[union-attr]


def _caller_uid(operation: Operation) -> int | None:
    match operation:
        case names.Create(Named(), new) | names.CreateUnnamed(_, new):
            return new.uid
        case names.Remove(how=how):
            return how.uid
        case names.Rename(uid=uid):
            return uid
    return getattr(operation, "caller_uid", None)


def _path_of(txn: ReadTxn, ino: InodeId, *below: bytes) -> str:
    """Return a path of `ino`, followed by `below`. It starts with `inode:N` if that inode has no name."""
    parts = [*reversed(below)]
    while len(parts) < _DEPTH_MAX and (place := next(records.scan_names(txn, ino), None)) is not None:
        ino, name = place
        parts.append(name)
    return _text(b"/".join([b"" if ino == ROOT else b"inode:%d" % ino, *reversed(parts)]) or b"/")


def _describe_change(batch: ApplyBatch, change: Change) -> _Fields:
    def path(top: ByPath, below: bytes) -> str:
        return _text(top.target.raw.rstrip(b"/") + b"/" + below if below else top.target.raw)

    place, metadata = path(batch.inode, change.path), change.metadata
    fields: _Fields = {"action": "setattr", "path": place}
    if change.action is Action.WRITE:
        fields = {"action": "put", "path": place, "size": len(change.data)}
    elif change.action is Action.COPY and batch.source is not None:
        fields = {"action": "copy", "path": path(batch.source, change.path), "to": place}
    elif change.action is Action.LINK:
        fields = {"action": "link", "path": path(batch.inode, change.data), "to": place}
    elif change.action is Action.MAKE:
        link = {"target": _text(change.data)} if change.type is FileType.SYMLINK else {}
        fields = {"action": _CREATES.get(change.type, "create"), "path": place, **link}
    xattrs = ",".join(map(_text, metadata.xattrs)) if metadata.xattrs else None
    mode = None if metadata.mode is None else f"{metadata.mode & ~(metadata.umask or 0):04o}"
    values = asdict(metadata) | {"mode": mode, "xattrs": xattrs, "umask": None}
    return fields | {name: value for name, value in values.items() if value is not None}


def _actor(txn: ReadTxn, context: Context) -> _Fields:
    who = context.who
    token = find_token(txn, who.token) if who.token else None
    optional = {
        "user": who.account_name,
        "token_name": None if token is None else token.name,
        "link": who.link,
        "mount": context.mount,
        "address": context.address,
    }
    name = "key" if who.is_trusted else who.token or ANONYMOUS
    return {"who": name, **{key: value for key, value in optional.items() if value}}


def _text(name: bytes) -> str:
    """Decode a name. `event` escapes control characters and the surrogates that stand for invalid UTF-8."""
    return name.decode("utf-8", "surrogateescape")
